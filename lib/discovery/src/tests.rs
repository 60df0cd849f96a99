use super::*;

const CLUSTER: &str = "abcdefghijklmnop";

fn hint(controller: u64, address: &str) -> Hint {
    Hint { controller: Some(controller), address: address.to_owned() }
}

#[derive(Default)]
struct Member {
    controllers: Vec<Hint>,
    queries: Option<SocketAddr>,
}

impl Participant for Member {
    fn controllers(&self) -> Vec<Hint> {
        self.controllers.clone()
    }

    fn search(&self) -> Option<Search> {
        Some(Search { members: vec![self.queries?], ..Search::default() })
    }
}

#[tokio::test]
async fn two_controllers_that_moved_find_each_other_through_an_agent() {
    let any = "127.0.0.1:0".parse().ok();
    let relay = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().ok();
    let agent = Member::default();
    let first = Member { controllers: vec![hint(1, "192.0.2.1:7640")], queries: relay };
    let second = Member { controllers: vec![hint(2, "192.0.2.2:7640")], queries: relay };
    let hints: [Hints; 3] = Default::default();
    let found = async {
        while hints[1].addresses(|id| id == 2).is_empty() || hints[2].addresses(|id| id == 1).is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        never = run(&agent, CLUSTER, relay, &hints[0]) => match never {},
        never = run(&first, CLUSTER, any, &hints[1]) => match never {},
        never = run(&second, CLUSTER, any, &hints[2]) => match never {},
        found = tokio::time::timeout(Duration::from_secs(60), found) => found.unwrap(),
    }
    assert_eq!(hints[0].addresses(|_| true), ["192.0.2.1:7640", "192.0.2.2:7640"]);
    assert_eq!(hints[1].addresses(|id| id == 2), ["192.0.2.2:7640"]);
    assert_eq!(hints[1].to_relay(), []);
}

#[test]
fn an_answer_is_smaller_than_any_query_that_is_answered() {
    let controllers = vec![hint(u64::MAX, "203.100.113.255:65535"); 100];
    let answer = Message { is_answer: true, controllers }.encode(CLUSTER);
    let query = Message { is_answer: false, controllers: Vec::new() }.encode(CLUSTER);
    assert!(answer.len() < query.len());
    assert!(Message::decode(&query, CLUSTER).is_some());
    assert_eq!(Message::decode(&query[..query.len() - 1], CLUSTER), None);
    assert_eq!(Message::decode(&query, "another"), None);
}

#[test]
fn only_ip_addresses_of_other_hosts_are_accepted() {
    use prost::Message as _;
    use roster_proto::wire;
    let addresses = ["vm1:7640", "127.0.0.1:22", "0.0.0.0:22", "169.254.0.1:80", "192.0.2.1:0007640", "192.0.2.1:7640"];
    let controllers = addresses.map(|address| wire::Whereabouts { controller: 1, address: address.to_owned() }).into();
    let message = wire::DiscoveryMessage { cluster: CLUSTER.to_owned(), is_answer: true, controllers };
    let decoded = Message::decode(&message.encode_length_delimited_to_vec(), CLUSTER).unwrap();
    assert_eq!(decoded.controllers, [hint(1, "192.0.2.1:7640")]);
}

#[tokio::test(start_paused = true)]
async fn hints_are_bounded_and_expire_without_displacing_the_users() {
    let hints = Hints::default();
    hints.add(vec!["vm1:7640".to_owned()]);
    for port in 1..1000 {
        hints.insert([hint(1, &format!("192.0.2.1:{port}"))], Source::Answer);
    }
    assert_eq!(hints.addresses(|_| true).len(), 17);
    tokio::time::advance(Duration::from_secs(31)).await;
    hints.expire();
    assert_eq!(hints.addresses(|_| true), ["vm1:7640"]);
}

#[test]
fn the_broadcast_comes_last_and_becomes_rarer() {
    assert_eq!([0, 1, 2].map(step), [Step::Wait, Step::Members, Step::Broadcast]);
    let broadcasts = |minute: u64| (1..=60).filter(|tick| step(minute * 60 + tick) == Step::Broadcast).count();
    assert_eq!([0, 1, 1000].map(broadcasts), [30, 6, 6]);
}
