//! Commands that load and build images.

use std::{fs, time::SystemTime};

use super::{
    inputs::{Size, all_sizes, fill, wait_until_written, write_image, write_input},
    samples::Work,
    side::Side,
    testbed::{Result, Scripts, Testbed, on_all, rctl_and, rctl_and_docker},
};

const SIDES: [Side; 3] = [Side::Rctl, Side::Api, Side::Docker];

pub(super) fn load(testbed: &Testbed) -> Result {
    let load = rctl_and_docker("rctl image load ../image.tar", "docker load -i ../image.tar");
    let remove = "$CLI image rm localhost/large:1";
    for size in all_sizes() {
        let work = |feature| Work::new(feature, size);
        write_input(testbed, size)?;
        write_image(testbed)?;
        // Without the API, which would find the image that rctl has loaded.
        let first_load = rctl_and(Side::Docker, "rctl image load ../image.tar", "docker load -i ../image.tar");
        testbed.time(&work("load a new image").without_aim(), &first_load)?;
        testbed.time(&work("load a known image").within(1.0), &load)?;
        testbed.time(&work("image save"), &on_all("$CLI image save localhost/large:1"))?;
        testbed.time_repeatedly(&work("image ls"), &on_all("$CLI image ls"))?;
        testbed.time(&work("image rm"), &rctl_and(Side::Docker, remove, remove))?;
    }
    Ok(())
}

pub(super) fn build(testbed: &Testbed) -> Result {
    all_sizes().try_for_each(|size| time_builds(testbed, size, "", &size.to_string()))
}

pub(super) fn build_steps(testbed: &Testbed) -> Result {
    for count in [3, 30] {
        let steps: String = (0..count).map(|number| format!("RUN touch /{number}\n")).collect();
        time_builds(testbed, Size::Files(20), &steps, &format!("{count} steps"))?;
    }
    Ok(())
}

/// dockerd builds with BuildKit, which Roster's Docker API does not have.
fn build_scripts() -> Scripts {
    vec![
        (Side::Rctl, "rctl build -q --node h1 -t localhost/$NAME:1 context".to_owned()),
        (Side::Api, "DOCKER_BUILDKIT=0 docker build -q -t localhost/$NAME:1 context".to_owned()),
        (Side::Docker, "docker-buildx build -q -t localhost/$NAME:1 context".to_owned()),
    ]
}

/// Builds an image that copies a whole context of this size, and then runs `steps`.
fn time_builds(testbed: &Testbed, size: Size, steps: &str, label: &str) -> Result {
    for side in SIDES {
        fill(&testbed.directory(side)?.join("context"), size)?;
    }
    testbed.write("context/Dockerfile", &format!("FROM roster-hello\nCOPY . /app\n{steps}"))?;
    wait_until_written();
    testbed.time(&Work::new("first build", label), &build_scripts())?;
    testbed.time(&Work::new("unchanged build", label), &build_scripts())?;
    testbed.write("context/edited", &format!("{:?}", SystemTime::now()))?;
    testbed.time(&Work::new("build one edit", label), &build_scripts())?;
    testbed.run(&on_all("$CLI image rm localhost/$NAME:1"))?;
    for side in SIDES {
        fs::remove_dir_all(testbed.directory(side)?.join("context"))?;
    }
    Ok(())
}
