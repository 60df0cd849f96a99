use super::*;

fn parse(arguments: &[&str]) -> Result<Cli, String> {
    Cli::try_parse_from([&["roster-agent"], arguments].concat()).map_err(|error| error.to_string())
}

#[test]
fn the_command_line_is_consistent() {
    use clap::CommandFactory;
    Cli::command().debug_assert();
}

#[test]
fn flags_are_accepted_before_and_after_the_subcommand() {
    let cli = parse(&["--node", "a", "clean", "--purge", "--metrics", "none"]).unwrap();
    assert!(matches!(cli.command, Some(Command::Clean { purge: true, stop_only: false, grace: None })));
    assert_eq!(cli.flags.metrics, Metrics(None));
    assert_eq!(cli.flags.node().unwrap().as_str(), "a");
}

#[test]
fn a_host_that_has_joined_keeps_its_name() {
    let data = tempfile::tempdir().unwrap();
    let identity = crate::tests::certified("vm7");
    let flags = ["--data-dir", data.path().to_str().unwrap()];
    let node = |more: &[&str]| parse(&[&flags, more].concat()).unwrap().flags.node();
    assert_eq!(node(&["--node", "vm1"]).unwrap().as_str(), "vm1");
    membership::directory(data.path()).save(&identity).unwrap();
    assert_eq!(node(&[]).unwrap().as_str(), "vm7");
    assert_eq!(node(&["--node", "vm7"]).unwrap().as_str(), "vm7");
    let error = node(&["--node", "vm1"]).unwrap_err().to_string();
    assert!(error.contains("as node vm7") && error.contains("--node vm1"), "{error}");
}

#[test]
fn name_servers_are_addresses_that_containers_reach() {
    let dns = |text: &str| parse(&["--dns", text]).map(|cli| cli.flags.dns);
    assert_eq!(dns("192.0.2.1,192.0.2.2"), Ok(vec![[192, 0, 2, 1].into(), [192, 0, 2, 2].into()]));
    for wrong in ["127.0.0.53", "0.0.0.0", "fd00::1", "dns.example", "192.0.2.1:53"] {
        assert!(dns(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn the_advertised_address_is_one_that_other_hosts_can_reach() {
    let advertise = |text: &str| parse(&["--advertise", text]).map(|cli| cli.flags.advertise);
    assert_eq!(advertise("203.0.113.7"), Ok(Some([203, 0, 113, 7].into())));
    for wrong in ["127.0.0.1", "0.0.0.0", "224.0.0.1", "255.255.255.255", "fd00::1", "vm1", "203.0.113.7:7640"] {
        assert!(advertise(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn runtimes_have_a_name_and_a_program() {
    let cli = parse(&["--runtime", "runsc=/usr/bin/runsc --network=host", "--runtime", "crun=/usr/bin/crun"]).unwrap();
    let names: Vec<_> = cli.flags.runtimes.iter().map(|(name, runtime)| format!("{name} {runtime}")).collect();
    assert_eq!(names, ["runsc /usr/bin/runsc", "crun /usr/bin/crun"]);
    for wrong in ["runsc", "=/usr/bin/runsc", "a/b=/x", "runsc=runsc", "runsc="] {
        assert!(parse(&["--runtime", wrong]).is_err(), "{wrong}");
    }
}

#[test]
fn a_containers_disk_has_a_size() {
    let size = |text: &str| parse(&["--container-disk", text]).map(|cli| cli.flags.container_disk);
    assert_eq!((size("512m"), size("2G")), (Ok(Some(512 << 20)), Ok(Some(2 << 30))));
    for wrong in ["", "m", "5", "1.5g", "-1g", "1m", "2t", "99999999999999999999t"] {
        assert!(size(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn only_local_addresses_are_taken() {
    assert_eq!(controller("/run/c.sock").unwrap(), "unix:///run/c.sock");
    assert_eq!(controller("http://localhost:7070/").unwrap(), "http://127.0.0.1:7070");
    assert!(controller("http://[::1]:7070").is_ok());
    for wrong in ["http://192.0.2.1:7070", "https://127.0.0.1:1", "unix://relative", "127.0.0.1:7070", ""] {
        assert!(controller(wrong).is_err(), "{wrong}");
    }
    assert!(metrics("0.0.0.0:9641").is_err());
}

#[test]
fn names_cannot_escape_their_directory() {
    for wrong in ["", "../x", "a/b", "a b", "-a", "a\"", "a;b"] {
        assert!(plain_name(wrong).is_err(), "{wrong}");
    }
    for wrong in ["", "/", "../x", "a/../b", "a/./b", "a//b", "a/", "a b", "-a", ".hidden", "a;b"] {
        assert!(cgroup_path(wrong).is_err(), "{wrong}");
    }
    assert_eq!(cgroup_path("/system.slice/a@1.service/held").as_deref(), Ok("system.slice/a@1.service/held"));
    assert!(interface_name("roster0").is_ok() && interface_name("sixteen-letters-").is_err());
}

#[test]
fn a_table_name_that_nft_would_not_take_is_refused_with_the_flag() {
    let error = parse(&["--nft-table", "roster-two"]).unwrap_err();
    assert!(error.contains("--nft-table") && error.contains("letters, digits or '_'"), "{error}");
    assert_eq!(parse(&["--nft-table", "roster_two"]).unwrap().flags.nft_table, "roster_two");
}
