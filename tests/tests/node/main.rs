//! System tests of one controller and one agent.

mod acknowledged;
mod chaos;
mod containers;
mod debug;
mod docker_api;
mod docker_containers;
mod docker_fields;
mod docker_images;
mod docker_swarm;
mod exhaustion;
mod exit_reasons;
mod experiment_runs;
mod experiments;
mod file_trees;
mod full_disk;
mod generator_image;
mod gpus;
mod habits;
mod health;
mod images;
mod lifecycle;
mod like_docker;
mod limits;
mod live;
mod networks;
mod nodes;
mod observing;
mod one_shots;
mod past_logs;
mod plain;
mod project;
#[path = "../../released/records.rs"]
mod records;
mod released_json;
mod standalone;
mod unknown_children;
