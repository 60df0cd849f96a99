//! The current agent loads everything that a released agent left on a host: images, ledger, logs and failed containers.
//! `tests/released` explains how the data was recorded.

#[path = "../../../tests/released/records.rs"]
mod records;

use std::fs;

use roster_agent::ledger;
use roster_agent_containers::{Exit, Phase};
use roster_agent_image::ImageStore;

use crate::harness::{Host, task};

#[tokio::test]
#[ignore = "needs root"]
async fn what_a_released_agent_stored_is_taken_up_whole() {
    for (release, archive) in records::of_each_release("agent.tar.gz") {
        eprintln!("the data of {release}");
        // Built images came with the second release, sent files with the third, and copied ones with the sixth. The
        // eighth has a second copied directory.
        let image_count = match release.as_str() {
            "fbd0efa" => 1,
            "89596bf" => 2,
            "5a6555b" | "d792608" | "ec0fe43" => 4,
            "f296b78" | "e9b911c" => 5,
            _ => 6,
        };
        take_up(&archive, image_count).await;
    }
}

async fn take_up(archive: &[u8], image_count: usize) {
    let mut host = Host::new();
    let data = host.config.data_dir.clone();
    tar::Archive::new(flate2::read::GzDecoder::new(archive)).unpack(&data).expect("an archive");
    host.restart();

    let (_, journal, remembered) = ledger::open(&data.join("ledger")).expect("opened");
    assert!(remembered.damage.is_empty(), "{:?}", remembered.damage);
    let set = remembered.set.expect("what it was to run");
    let web: Vec<_> = set.tasks.values().filter(|task| task.service.to_string() == "hello/web").collect();
    assert_eq!(web.len(), 3, "{set:?}");
    for running in web {
        let spec = &running.spec;
        // From f296b782 on, the image's ID follows its name.
        let name = spec.image.split('@').next();
        assert!(name == Some("roster-hello") && spec.healthcheck.is_some() && !spec.ports.is_empty(), "{spec:?}");
        let record = journal.record(&running.task).expect("it was started");
        assert!(record.started.is_some() && record.outcome.is_none(), "{record:?}");
    }

    let images = ImageStore::open(&data.join("images")).expect("opened");
    let image = images.resolve("roster-hello").await.expect("read").expect("there");
    assert!(image.layers.iter().all(|layer| layer.join("www/cgi-bin/unhealthy").exists()), "{image:?}");
    assert_eq!(images.list().await.expect("listed").len(), image_count);

    let kept = fs::read_dir(data.join("kept")).expect("there").flatten();
    let mut kept = kept.map(|entry| entry.file_name().into_string().expect("an id"));
    let is_the_job = |id: &String| {
        let record = host.containers.kept_record(&task(id)).expect("read").expect("there");
        record.ended.how == Exit::Code(3)
    };
    let failed = kept.find(is_the_job).expect("one");
    assert_eq!(host.phase(&failed), Some(Phase::Kept));
    let record = host.containers.kept_record(&task(&failed)).expect("read").expect("there");
    assert!(record.figures.memory_peak.is_some(), "{record:?}");
    assert_eq!(host.log(&failed).await, "last words\n");
}
