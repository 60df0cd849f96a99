//! Random fault injection for the simulation.

use std::time::Duration;

use rand::RngExt;
use roster_controller_core::state::command::Command;
use roster_controller_planner::world::node_id;
use roster_model::{node::Availability, task::TaskState};
use tokio::time::Instant;

use super::{HOSTS, Simulation};

impl Simulation {
    pub(super) fn problem(&mut self) {
        let host = self.rng.random_range(0..self.hosts.len());
        let name = HOSTS[host];
        match self.rng.random_range(0..100) {
            0..25 => {
                self.hosts[host].linked = false;
                self.disconnect(host);
                self.log(format!("{name} is cut off"));
            }
            25..60 => {
                self.hosts[host].linked = true;
                self.log(format!("{name} is linked"));
            }
            60..66 => {
                self.disconnect(host);
                self.log(format!("{name} reconnects"));
            }
            66..71 => {
                let here = &mut self.hosts[host];
                let lost = std::mem::take(&mut here.containers).into_keys().map(|task| (task, TaskState::Shutdown));
                here.ended.extend(lost);
                (here.session, here.lease) = (None, Instant::now());
                self.log(format!("{name} loses power"));
            }
            71..86 => {
                let silent = Duration::from_millis(self.rng.random_range(100..2_500));
                (self.leader, self.elected_at) = (None, Instant::now() + silent);
                (0..self.hosts.len()).for_each(|host| self.disconnect(host));
                self.log(format!("nobody leads for {silent:?}"));
            }
            86..90 => {
                self.world.apply(Command::ReleaseBrake);
                self.log("the brake is released".to_owned());
            }
            90..92 => {
                let seconds = self.rng.random_range(1..30);
                let until = self.world.now.plus(Duration::from_secs(seconds));
                self.world.apply(Command::BeginMaintenance { node: node_id(name), until });
                self.log(format!("{name}: under maintenance for {seconds} s"));
            }
            92..95 => {
                let all = [Availability::Active, Availability::Pause, Availability::Drain];
                let availability = all[self.rng.random_range(0..all.len())];
                self.world.set_availability(name, availability);
                self.log(format!("{name}: {availability}"));
            }
            _ => {
                let image = self.rng.random_range(0..3);
                self.put(image);
                self.log(format!("image {image}"));
            }
        }
    }
}
