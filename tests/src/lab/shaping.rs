//! Traffic shaping on a host's link: delay, loss and rate.

use std::process::Command;

use serde_json::Value;

use super::{
    Error, Host, Result, run,
    switch::{LINK, Switch, TABLE},
};

/// A rate-limited link allows a burst of one tick's worth of bytes, as tc-tbf(8) requires. With less, the CPUs would
/// segment and pace each packet, which a real host's network card does.
const TICKS: u64 = 250;

/// A few full-size packets.
const MIN_BURST: u64 = 4096;

type Tc<'a> = dyn Fn() -> Result<Command> + 'a;

/// Degradation of a host's link, in tc(8) syntax.
#[derive(Clone, Debug)]
pub struct Slowness {
    pub delay: Option<String>,
    pub rate: Option<String>,
    /// Packet loss in percent.
    pub loss: Option<u8>,
}

/// netem does both delay and rate. Without it, tbf can at least limit the rate.
fn shape(tc: &Tc<'_>, link: &str, slowness: &Slowness) -> Result<Option<String>> {
    let replace = || {
        let mut command = tc()?;
        command.args(["qdisc", "replace", "dev", link, "root"]);
        Ok::<_, Error>(command)
    };
    let mut netem = replace()?;
    netem.arg("netem");
    for (word, value) in [("delay", &slowness.delay), ("rate", &slowness.rate)] {
        if let Some(value) = value {
            netem.args([word, value]);
        }
    }
    match run(&mut netem) {
        Ok(_) => return Ok(None),
        Err(Error::Command { stderr, .. }) if stderr.contains("qdisc kind is unknown") => {}
        Err(error) => return Err(error),
    }
    let Some(rate) = &slowness.rate else { return Err(Error::NoNetem) };
    let limit =
        |burst: u64| run(replace()?.args(["tbf", "rate", rate, "burst", &burst.to_string(), "latency", "400ms"]));
    // Set the rate once so that tc parses its unit, then read it back to compute the burst.
    limit(MIN_BURST)?;
    limit(MIN_BURST.max(bytes_a_second(tc, link)? / TICKS))?;
    let note = "this kernel has no netem (sch_netem): packets are not delayed, only the rate is limited";
    Ok(slowness.delay.is_some().then(|| note.to_owned()))
}

/// The rate of a link that tbf limits.
fn bytes_a_second(tc: &Tc<'_>, link: &str) -> Result<u64> {
    let text = run(tc()?.args(["-j", "qdisc", "show", "dev", link, "root"]))?;
    let queues: Value = serde_json::from_str(&text).map_err(|error| Error::unreadable("tc", error))?;
    serde_json::from_value(queues[0]["options"]["rate"].clone()).map_err(|error| Error::unreadable("tc", error))
}

pub(super) fn is_shaped(tc: &Tc<'_>, link: &str) -> Result<bool> {
    let text = run(tc()?.args(["qdisc", "show", "dev", link, "root"]))?;
    Ok(["netem", "tbf"].iter().any(|kind| text.contains(&format!("qdisc {kind} "))))
}

impl Switch {
    /// Degrades the link in both directions. Returns notes about what this kernel cannot do.
    pub(super) fn slow(&self, host: &Host, slowness: &Slowness) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        let name = &host.name;
        if let Some(loss) = slowness.loss {
            // Compare with `<=`, so that 100% loss can be expressed.
            let last = loss.max(1) - 1;
            let rule = |which| {
                format!("add rule bridge {TABLE} lossy {which}ifname \"{name}\" numgen random mod 100 <= {last} drop\n")
            };
            self.nft(&format!("{}{}", rule("i"), rule("o")))?;
        }
        if slowness.delay.is_none() && slowness.rate.is_none() {
            return Ok(notes);
        }
        for (tc, link) in self.ends(host) {
            if let Some(note) = shape(&*tc, link, slowness)?
                && !notes.contains(&note)
            {
                notes.push(note);
            }
        }
        Ok(notes)
    }

    pub(super) fn remove_shaping(&self, host: &Host) -> Result<()> {
        for (tc, link) in self.ends(host) {
            if is_shaped(&*tc, link)? {
                run(tc()?.args(["qdisc", "del", "dev", link, "root"]))?;
            }
        }
        Ok(())
    }

    /// Both ends of a host's link, each with a function that runs tc(8) there.
    fn ends<'a>(&'a self, host: &'a Host) -> [(Box<Tc<'a>>, &'a str); 2] {
        [(Box::new(|| Ok(self.netns.command("tc"))), &host.name), (Box::new(|| host.command("tc")), LINK)]
    }
}

impl Switch {
    pub(super) fn is_slow(&self, host: &str) -> Result<bool> {
        is_shaped(&|| Ok(self.netns.command("tc")), host)
    }
}
