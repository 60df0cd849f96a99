//! The released API stays compatible: older clients and agents work with current controllers, and the reverse.

#[path = "../examples/contract.rs"]
mod contract;
#[path = "../../tests/released/records.rs"]
mod records;

#[test]
fn the_contract_has_all_that_was_released() {
    let today = contract::lines(roster_proto::wire::DESCRIPTORS);
    for (release, contract) in records::of_each_release("contract.txt") {
        let contract = String::from_utf8(contract).expect("text");
        assert!(contract.lines().count() > 500, "the record of {release} is whole");
        let missing: Vec<&str> = contract.lines().filter(|line| !today.contains(*line)).collect();
        assert!(missing.is_empty(), "released in {release}, and missing or changed today:\n{}", missing.join("\n"));
    }
}
