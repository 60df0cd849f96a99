//! Aliases and hints for commands of docker, docker compose, swarm and kubectl.
//!
//! Guarantees: rctl's own commands never reach this table. An alias is run only if the rctl command means exactly the
//! same and cannot lose data; every other entry prints the command to use.

use std::ffi::OsString;

/// How to handle another tool's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The equivalent rctl command; the remaining arguments are unchanged.
    Same(&'static str),
    /// A hint to print instead. `{NAME}` is replaced by the first following argument, if there is one.
    Say(&'static str),
}

use Answer::{Same, Say};

/// The commands as typed. If several match, the longest wins.
pub(super) const WORDS: &[(&str, Answer)] = &[
    // Listing and inspecting.
    ("ls", Same("ps")),
    ("list", Same("ps")),
    ("container ls", Same("ps")),
    ("container list", Same("ps")),
    ("container ps", Same("ps")),
    ("container logs", Same("logs")),
    ("container inspect", Same("inspect")),
    ("container exec", Same("exec")),
    ("container top", Same("top")),
    ("container stats", Same("stats")),
    ("log", Same("logs")),
    ("status", Same("cluster status")),
    ("info", Same("cluster status")),
    ("cluster ls", Same("cluster status")),
    ("cluster info", Same("cluster status")),
    ("cluster-info", Same("cluster status")),
    ("service", Say("`rctl services` lists services, `rctl inspect SERVICE` shows one")),
    ("service ls", Same("services")),
    ("service list", Same("services")),
    ("service ps", Same("ps")),
    ("service logs", Same("logs")),
    ("service inspect", Same("inspect")),
    ("service scale", Same("scale")),
    ("stack", Say("`rctl services` lists stacks with their services")),
    ("stacks", Same("services")),
    ("stack ls", Same("services")),
    ("stack list", Same("services")),
    ("stack services", Same("services")),
    ("stack ps", Same("ps")),
    ("images", Same("image ls")),
    ("image list", Same("image ls")),
    ("image build", Same("build")),
    ("image push", Same("push")),
    ("compose build", Same("build")),
    ("buildx build", Same("build")),
    ("nodes", Same("node ls")),
    ("node list", Same("node ls")),
    ("node ps", Same("ps --node")),
    ("tokens", Same("token ls")),
    ("token list", Same("token ls")),
    ("users", Same("user ls")),
    ("user list", Same("user ls")),
    ("contexts", Same("context ls")),
    ("context list", Same("context ls")),
    ("context inspect", Same("context show")),
    ("get", Say("`rctl ps`, `rctl services` and `rctl node ls` list tasks, services and nodes")),
    ("get pods", Same("ps")),
    ("get pod", Same("ps")),
    ("get po", Same("ps")),
    ("get services", Same("services")),
    ("get service", Same("services")),
    ("get svc", Same("services")),
    ("get deployments", Same("services")),
    ("get deployment", Same("services")),
    ("get deploy", Same("services")),
    ("get nodes", Same("node ls")),
    ("get node", Same("node ls")),
    ("get no", Same("node ls")),
    ("get events", Same("events")),
    ("describe", Same("inspect")),
    ("describe pod", Same("inspect")),
    ("describe service", Same("inspect")),
    ("describe deployment", Same("inspect")),
    ("describe node", Same("node inspect")),
    // Changes with an exact rctl equivalent.
    ("rmi", Same("image rm")),
    ("container run", Same("run")),
    ("container create", Same("create")),
    ("container start", Same("start")),
    ("container stop", Same("stop")),
    ("container restart", Same("restart")),
    ("container wait", Same("wait")),
    ("container rename", Same("rename")),
    ("container kill", Same("kill")),
    ("container pause", Same("pause")),
    ("container unpause", Same("unpause")),
    ("container attach", Same("attach")),
    ("container cp", Same("cp")),
    ("container diff", Same("diff")),
    ("container commit", Same("commit")),
    ("container export", Same("export")),
    ("drain", Same("node drain")),
    ("cordon", Same("node pause")),
    ("uncordon", Same("node activate")),
    ("node cordon", Same("node pause")),
    ("node uncordon", Same("node activate")),
    ("label node", Same("node label")),
    // Changes without an exact equivalent: print a hint, never run them.
    ("deploy", Say("use `rctl apply FILE`; `rctl apply -p STACK FILE` names the stack")),
    ("stack deploy", Say("use `rctl apply -p STACK FILE`")),
    ("stack up", Say("use `rctl apply -p STACK FILE`")),
    ("service create", Say("write a Compose file with the service, then `rctl apply FILE`")),
    ("update", Say("change the Compose file, then `rctl apply FILE`; `rctl plan FILE` shows what would change")),
    (
        "service update",
        Say("change the Compose file, then `rctl apply FILE`; `rctl plan FILE` shows what would change"),
    ),
    ("set", Say("change the Compose file, then `rctl apply FILE`; `rctl plan FILE` shows what would change")),
    ("edit", Say("change the Compose file, then `rctl apply FILE`; `rctl plan FILE` shows what would change")),
    ("validate", Say("`rctl config -q FILE` checks a Compose file, `rctl plan FILE` also shows what would change")),
    ("service rollback", Same("rollout undo")),
    ("rollout history", Same("history")),
    ("rollout restart", Same("restart")),
    ("destroy", Say("`rctl rm {NAME}` removes a stack or a service with its containers")),
    ("delete", Say("`rctl rm {NAME}` removes a stack or a service with its containers")),
    ("delete deployment", Say("`rctl rm {NAME}` removes a service with its containers")),
    ("delete deploy", Say("`rctl rm {NAME}` removes a service with its containers")),
    ("delete service", Say("`rctl rm {NAME}` removes a service with its containers")),
    ("delete svc", Say("`rctl rm {NAME}` removes a service with its containers")),
    ("delete namespace", Say("`rctl rm {NAME}` removes a stack with its containers")),
    ("delete pod", Say("`rctl restart {NAME}` replaces a replica")),
    ("delete node", Say("use `rctl node rm {NAME}`")),
    ("delete secret", Say("use `rctl secret rm {NAME}`")),
    ("delete configmap", Say("use `rctl config rm {NAME}`")),
    ("service rm", Say("`rctl rm STACK/SERVICE` removes one service, `rctl rm STACK` the whole stack")),
    ("stack rm", Say("`rctl rm {NAME}` removes the stack with its containers")),
    ("load", Say("use `rctl image load FILE`, or `docker save IMAGE | rctl image load -`")),
    ("import", Same("image import")),
    ("save", Same("image save")),
    ("tag", Same("image tag")),
    ("sh", Say("use `rctl exec -it {NAME} sh`")),
    ("bash", Say("use `rctl exec -it {NAME} bash`")),
    ("ssh", Say("use `rctl exec -it {NAME} sh`")),
    ("port", Say("`rctl inspect {NAME}` and `rctl services` show published ports")),
    // `docker compose` commands that need an entry of their own.
    (
        "compose",
        Say(
            "rctl reads Compose files itself: `rctl up -f FILE` starts one, `rctl down -f FILE` removes it; for more see `rctl --help`",
        ),
    ),
    ("compose up", Same("up")),
    ("compose down", Same("down")),
    ("watch", Say("run `rctl apply SERVICE` after each edit")),
    ("compose config", Same("config")),
    ("compose ls", Same("services")),
    ("compose ps", Same("ps --compose")),
    ("compose logs", Same("logs")),
    ("compose top", Same("top")),
    ("compose stats", Same("stats")),
    ("compose events", Same("events")),
    ("compose images", Same("image ls")),
    ("compose exec", Same("exec")),
    ("compose run", Same("run")),
    ("compose start", Same("start")),
    ("compose stop", Same("stop")),
    ("compose restart", Same("restart")),
    ("compose pull", Same("pull")),
    // Docker's other objects and maintenance commands.
    ("secrets", Same("secret ls")),
    ("configs", Same("config ls")),
    ("secret inspect", Say("`rctl secret ls --filter name={NAME}` shows its size and users, but never its content")),
    ("config inspect", Say("`rctl config ls --filter name={NAME}` shows its size and users")),
    ("system info", Same("cluster status")),
    ("system events", Same("events")),
    // Hosts and controllers.
    ("init", Say("use `rctl cluster init`")),
    ("join", Say("use `rctl cluster join TOKEN --agent`, or `--controller`")),
    ("leave", Say("`rctl cluster leave` removes this host's controller from its cluster")),
    ("swarm", Say("`rctl cluster` and `rctl token` do what `docker swarm` does")),
    ("swarm init", Say("use `rctl cluster init`")),
    ("swarm join", Say("use `rctl cluster join TOKEN --agent`, or `--controller`")),
    ("swarm join-token", Say("use `rctl token create --role agent`, or `--role controller`")),
    ("swarm leave", Say("`rctl node rm NODE` removes a host, `rctl cluster leave` removes this host's controller")),
    (
        "node update",
        Say(
            "use `rctl node drain NODE`, `rctl node pause NODE`, `rctl node activate NODE` or `rctl node label NODE KEY=VALUE`",
        ),
    ),
    ("node promote", Say("use `rctl cluster promote {NAME}`")),
    ("node demote", Say("use `rctl cluster demote {NAME}`")),
    ("promote", Say("use `rctl cluster promote {NAME}`")),
    ("demote", Say("use `rctl cluster demote {NAME}`")),
    ("use", Say("use `rctl context use {NAME}`")),
];

/// Options of other tools that an rctl command lacks: the command, the option's spellings, and the hint to print.
pub(super) const OPTIONS: &[(&str, &[&str], &str)] = &[
    ("apply", &["--no-deps"], "`rctl apply SERVICE` already leaves dependencies that are deployed unchanged"),
    ("apply", &["--no-cache"], "unchanged build steps are cached; `rctl build --no-cache` repeats them"),
    ("apply", &["--wait-timeout", "-t"], "use `--timeout DURATION`"),
    ("apply", &["--watch", "-w"], "run `rctl apply SERVICE` after each edit"),
    (
        "apply",
        &["--abort-on-container-exit", "--exit-code-from"],
        "`rctl run --rm SERVICE` exits with its program's code",
    ),
    ("exec", &["--index"], "name the replica, as in `rctl exec web.2 sh`"),
    ("logs", &["--index"], "name the replica, as in `rctl logs web.2`"),
    ("run", &["--service-ports"], "a one-off task publishes no ports; `rctl port-forward` reaches it"),
    ("ps", &["--services"], "use `rctl services -q`"),
    ("ps", &["--status"], "use `--filter status=STATE`"),
    ("rm", &["--remove-orphans"], "omit it: `rctl rm STACK` removes all services of the stack"),
    ("scale", &["--replicas"], "use `rctl scale SERVICE=N`"),
    ("ps", &["-w", "--watch"], "`watch rctl ps` repeats the list, `rctl events -f` follows changes"),
];

/// Finds the longest entry that is a prefix of `typed`, and returns its word count and action.
pub(super) fn answer(typed: &[OsString]) -> Option<(usize, Answer)> {
    let fits = |words: &str| {
        let mut typed = typed.iter();
        words.split(' ').all(|word| typed.next().is_some_and(|typed| typed == word))
    };
    let rows = WORDS.iter().filter(|(words, _)| fits(words));
    rows.map(|(words, answer)| (words.split(' ').count(), *answer)).max_by_key(|(count, _)| *count)
}

/// Formats the hint for `typed`, whose first `count` words are the other tool's command.
pub(super) fn say(text: &str, typed: &[OsString], count: usize) -> String {
    let words: Vec<_> = typed[..count].iter().map(|word| word.to_string_lossy()).collect();
    let plain = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c));
    let name = typed[count..].iter().filter_map(|word| word.to_str()).find(|word| !word.starts_with('-'));
    format!("there is no `rctl {}`: {}", words.join(" "), text.replace("{NAME}", name.filter(plain).unwrap_or("NAME")))
}
