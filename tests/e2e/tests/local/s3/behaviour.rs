//! Runs the boto3 programs in `tests/system/s3/behaviour`, each against a daemon of its own.

use crate::local::s3::Scene;
use crate::local::s3::one_data_set::Mounted;
use crate::local::s3::programs::client;
use std::process::Command;

/// Runs a program with two accounts of the user `nobody`, and with a mount if it `needs_mount`.
fn run(scene: &Scene, program: &str, needs_mount: bool) {
    let mut python = Command::new("python3");
    client(scene, &mut python)
        .arg("-B")
        .arg(harness::repository().join("tests/system/s3/behaviour").join(program))
        .env("AWS_EC2_METADATA_DISABLED", "true");
    for name in ["ann", "bob"] {
        let key = scene.daemon.s3_key(name, &[]).unwrap();
        python.env(name.to_uppercase(), format!("{} {}", key.access_key, key.secret_key.unwrap()));
    }
    let mount = needs_mount.then(|| Mounted::new(scene));
    python.envs(mount.iter().map(|mount| ("MOUNT", mount.root())));
    let output = python.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && printed.contains("all passed"), "{printed}");
}

#[test]
fn every_operation_and_input_of_botocores_model_is_implemented_or_refused() {
    run(&Scene::new(), "model_walk.py", false);
}

#[test]
fn signatures_and_policies_are_obeyed() {
    run(&Scene::new(), "authorization.py", false);
}

#[test]
fn lifecycle_deletes_only_what_its_rules_name() {
    run(&Scene::with("s3.lifecycle_period = 1"), "lifecycle.py", true);
}

#[test]
fn requests_are_accepted_as_clients_write_them_and_mistakes_are_no_errors_in_the_log() {
    let scene = Scene::new();
    run(&scene, "dialects.py", false);
    let log = std::fs::read_to_string(scene.daemon.log_file()).unwrap();
    assert!(!log.contains("ERROR"), "{log}");
}

#[test]
fn s3_and_posix_agree_on_the_same_files() {
    run(&Scene::new(), "shared_files.py", true);
}
