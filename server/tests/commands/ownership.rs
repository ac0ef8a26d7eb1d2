//! A data directory or a store with files of another user, as after a start as root.

use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{MetadataExt, PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use tempfile::TempDir;
use tollgate_harness::{Process, binary::clean_command, free_base_port};

use crate::harness::{eventually, run_to_exit, tollgate_command};

const SERVICE_USER: u32 = 65_534;

fn give_to_service(directory: &Path) {
    let owner = SERVICE_USER.to_string();
    assert!(Command::new("chown").args(["-R", &owner]).arg(directory).status().unwrap().success());
}

/// A directory with a copy of the program, because the service's user may be unable to reach the build's.
fn shared_directory() -> Option<(TempDir, PathBuf)> {
    let home = TempDir::new().unwrap();
    if home.path().metadata().unwrap().uid() != 0 {
        eprintln!("only root can run a program as two users: nothing was shown");
        return None;
    }
    fs::set_permissions(home.path(), Permissions::from_mode(0o755)).unwrap();
    let (built, program) = (env!("CARGO_BIN_EXE_tollgate"), home.path().join("tollgate"));
    if fs::hard_link(built, &program).is_err() {
        assert!(Command::new("cp").arg(built).arg(&program).status().unwrap().success());
    }
    Some((home, program))
}

#[test]
fn a_proxy_names_the_file_of_another_user_and_how_to_get_it_back() {
    let Some((home, program)) = shared_directory() else { return };
    let store = home.path().join("store");
    fs::create_dir(&store).unwrap();
    let port = free_base_port();
    for file in ["calls.db.lock", "calls.db.key"] {
        fs::write(store.join(file), "a key of more than thirty-two characters").unwrap();
        fs::set_permissions(store.join(file), Permissions::from_mode(0o600)).unwrap();
        give_to_service(&store);
        chown(store.join(file), Some(0), None).unwrap();
        let mut proxy = clean_command(&program);
        proxy.uid(SERVICE_USER).current_dir(&store).env("HOME", &store);
        proxy.args(["proxy", "crm=http://127.0.0.1:9", "--allow-private", "--store=calls.db"]);
        proxy.args([format!("--listen=127.0.0.1:{port}"), format!("--nodes=127.0.0.1:{}", port + 1)]);
        let message = run_to_exit(proxy).stderr;
        assert!(message.contains(&format!("{file} is owned by user 0")), "{message}");
        assert!(message.contains("chown 65534"), "{message}");
    }
}

#[test]
fn a_node_names_the_file_of_another_user_and_how_to_get_it_back() {
    let Some((home, program)) = shared_directory() else { return };
    let data_dir = home.path().join("data");
    let port = free_base_port();
    let server = |user: u32| {
        let mut server = clean_command(&program);
        server.uid(user).arg("server").arg("--data-dir").arg(&data_dir);
        for (name, offset) in [("client", 0), ("peer", 1), ("http", 2)] {
            server.arg(format!("--listen-{name}=127.0.0.1:{}", port + offset));
        }
        server
    };
    let run_until_ready = |user: u32| {
        let _node = Process::start(server(user).stderr(Stdio::null())).unwrap();
        eventually("the node is ready", || {
            let mut check = tollgate_command();
            check.args(["cluster", "status", "--check", &format!("--nodes=127.0.0.1:{port}")]);
            check.output().unwrap().status.success()
        });
    };

    run_until_ready(0);
    for file in ["", "lock", "identity.toml", "log", "log/LOCK", "log/0000000000000001.raftlog", "snapshots"]
    {
        let file = data_dir.join(file).components().as_path().to_owned();
        give_to_service(&data_dir);
        chown(&file, Some(0), None).unwrap();
        run_to_exit(server(SERVICE_USER))
            .assert_fails_with(1, &format!("{} is owned by user 0", file.display()))
            .assert_fails_with(1, "chown -R 65534");
    }
    give_to_service(&data_dir);
    run_until_ready(SERVICE_USER);
}
