// Ordinary calls of dockerode, which repeats its options in the body of a request. Needs DOCKER_HOST and roster-hello.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { buffer } from "node:stream/consumers";
import Docker from "dockerode";

const docker = new Docker();
const Image = "roster-hello";
const messages = async (stream) => (await buffer(stream)).toString().trim().split("\n").map(JSON.parse);
// Without the header of its only frame.
const output = (frame) => frame.subarray(8).toString();

const container = await docker.createContainer({
  Image,
  name: "web",
  platform: "linux",
  ExposedPorts: { "8080/tcp": {} },
  HostConfig: { Init: true, PortBindings: { "8080/tcp": [{ HostPort: "0" }] } },
});
await container.start();
assert.match((await container.inspect()).NetworkSettings.Ports["8080/tcp"][0].HostPort, /^\d+$/);
await assert.rejects(docker.createContainer({ Image, HostConfig: { VolumesFrom: ["web"] } }), /VolumesFrom/);

const exec = await container.exec({ Cmd: ["cat"], AttachStdin: true, AttachStdout: true });
const session = await exec.start({ hijack: true, stdin: true });
session.end("piped");
assert.equal(output(await buffer(session)), "piped");
assert.equal((await exec.inspect()).ExitCode, 0);

const { Id } = await container.commit({ comment: "unnamed", changes: "ENV A=1", Labels: { by: "body" } });
const { Config } = await docker.getImage(Id).inspect();
assert.deepEqual([Config.Env.at(-1), Config.Labels], ["A=1", { by: "body" }]);
await container.remove({ force: true });

writeFileSync("Dockerfile", `FROM ${Image}\nCMD printf built\n`);
const built = await messages(await docker.buildImage({ context: ".", src: ["Dockerfile"] }, { t: "built" }));
assert.deepEqual(
  built.slice(0, 2).map((message) => message.stream),
  [`Step 1/2 : FROM ${Image}\n`, "Step 2/2 : CMD printf built\n"],
);
const job = await docker.createContainer({ Image: "built" });
await job.start();
assert.equal((await job.wait()).StatusCode, 0);
assert.equal(output(await job.logs({ stdout: true })), "built");
await job.remove();

async function relabel(object) {
  const { Spec, Version } = await object.inspect();
  await object.update({ ...Spec, Labels: { changed: "yes" }, version: Version.Index });
  assert.equal((await object.inspect()).Spec.Labels.changed, "yes");
}
const service = await docker.createService({ Name: "idle", TaskTemplate: { ContainerSpec: { Image, Init: true } } });
await relabel(service);
await service.remove();
await relabel(docker.getNode((await docker.listNodes())[0].ID));
console.log("done");
