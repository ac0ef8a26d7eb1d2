//! `tollgate init`, and the refusal to start with an open port beyond loopback.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output, Stdio},
};

use tempfile::TempDir;
use tollgate_harness::{Process, free_base_port};
use tollgate_net::tls::authority::names_of;
use tollgate_server::config::{Config, Flags};

use crate::harness::{eventually, tollgate_command};

const EXIT_INVALID_INPUT: i32 = 2;
const EXIT_CONFLICT: i32 = 6;

fn command(directory: &Path, args: &str) -> Command {
    let mut command = tollgate_command();
    command.current_dir(directory).env("HOME", directory).args(args.split(' '));
    command
}

fn run(directory: &Path, args: &str) -> Output {
    command(directory, args).output().unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, words: &[&str]) {
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{message}");
    assert!(words.iter().all(|word| message.contains(word)), "{words:?}: {message}");
}

#[test]
fn three_nodes_start_from_the_files_of_init_and_require_tokens() {
    let home = TempDir::new().unwrap();
    // The paths must survive TOML's quoting.
    let directory = home.path().join(r#"a "b\ c'"#);
    fs::create_dir(&directory).unwrap();
    let base = free_base_port();
    let ports = [base, base + 10, base + 20];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(" ");
    assert!(run(&directory, &format!("init {hosts} --cluster acme")).status.success());
    let _nodes = ports.map(|port| {
        let mut node =
            command(&directory, &format!("server --config secrets/127.0.0.1-{port}/tollgate.toml"));
        Process::start(node.stderr(Stdio::null())).unwrap()
    });

    let client = |args: &str| {
        let mut client = command(&directory, args);
        client
            .env("TOLLGATE_NODES", format!("https://127.0.0.1:{base}"))
            .env("TOLLGATE_CA", "secrets/ca.pem");
        client
    };
    eventually("the administrator creates a token", || {
        let mut create = client("token create worker --resource **");
        create.env("TOLLGATE_TOKEN_FILE", "secrets/administrator.token").output().unwrap().status.success()
    });
    let stranger = client("token list").output().unwrap();
    assert!(
        !stranger.status.success() && String::from_utf8_lossy(&stranger.stderr).contains("token"),
        "{stranger:?}"
    );
}

#[test]
fn a_renewal_by_another_authority_locks_no_client_out_and_raises_an_alert_until_it_is_corrected() {
    let directory = TempDir::new().unwrap();
    let path = |file: &str| directory.path().join(file);
    let port = free_base_port();
    let init = |dir: &str| {
        assert!(run(directory.path(), &format!("init 127.0.0.1:{port} --dir {dir}")).status.success());
    };
    init("secrets");
    init("elsewhere");
    let mut server =
        command(directory.path(), &format!("server --config secrets/127.0.0.1-{port}/tollgate.toml"));
    let _node = Process::start(server.stderr(fs::File::create(path("log")).unwrap())).unwrap();
    // Each command opens a new connection. `None` if it fails.
    let has_alert = || {
        let mut alerts = command(directory.path(), &format!("alerts --nodes https://127.0.0.1:{port}"));
        alerts.env("TOLLGATE_CA", "secrets/ca.pem").env("TOLLGATE_TOKEN_FILE", "secrets/administrator.token");
        let output = alerts.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        (output.status.success() && !text.contains("critical")).then(|| text.contains("A restart would load"))
    };
    eventually("the node is ready", || has_alert() == Some(false));

    for file in ["node.pem", "node.key"] {
        let [from, to] = ["elsewhere", "secrets"].map(|dir| path(&format!("{dir}/127.0.0.1-{port}/{file}")));
        fs::copy(from, to).unwrap();
    }
    eventually("all three ports keep their certificates", || {
        fs::read_to_string(path("log")).unwrap().matches("a restart would load the new files").count() == 3
    });
    eventually("a client sees the alert", || has_alert() == Some(true));

    init("secrets");
    eventually("the alert ends", || has_alert() == Some(false));
}

#[test]
fn each_machine_gets_a_protected_configuration_and_private_files_without_the_key_of_the_authority() {
    let directory = TempDir::new().unwrap();
    assert!(
        run(directory.path(), "init Node1.example,10.0.0.2 fd00::3 --host permits.example").status.success()
    );
    for (name, host) in
        [("node1.example", "node1.example"), ("10.0.0.2", "10.0.0.2"), ("fd00__3", "[fd00::3]")]
    {
        let files = directory.path().join("secrets").join(name);
        let mut names = Vec::new();
        for file in fs::read_dir(&files).unwrap().map(Result::unwrap) {
            let name = file.file_name().into_string().unwrap();
            assert!(
                name == "node.pem" || file.metadata().unwrap().permissions().mode() & 0o777 == 0o600,
                "{name}"
            );
            names.push(name);
        }
        names.sort();
        assert_eq!(names, ["administrator.token", "ca.pem", "node.key", "node.pem", "tollgate.toml"]);

        let config =
            Config::load(Flags { config: Some(files.join("tollgate.toml")), ..Flags::default() }).unwrap();
        config.ensure_ports_are_protected().unwrap();
        assert_eq!(config.advertise.as_deref(), Some(host));
        assert_eq!(config.peers, ["node1.example:7601", "10.0.0.2:7601", "[fd00::3]:7601"]);
        assert_eq!(config.allowed_hosts, ["permits.example"]);
        assert_eq!(config.administrator_token_file.unwrap(), Path::new("/etc/tollgate/administrator.token"));
    }
}

#[test]
fn a_second_init_renews_the_certificates_and_keeps_everything_else() {
    let directory = TempDir::new().unwrap();
    let path = |file: &str| directory.path().join("secrets").join(file);
    let read = |file: &str| fs::read_to_string(path(file)).unwrap();
    assert!(run(directory.path(), "init a --host *.example --host fd00::1").status.success());
    for edited in ["a/tollgate.toml", "ca.pem"] {
        fs::write(path(edited), read(edited) + "# edited\n").unwrap();
    }
    fs::set_permissions(path("a/node.key"), Permissions::from_mode(0o644)).unwrap();
    let kept = ["ca.pem", "ca.key", "administrator.token", "a/tollgate.toml"];
    let before = kept.map(read);
    let certificate = read("a/node.pem");

    assert!(run(directory.path(), "init a b c").status.success());
    assert_eq!(kept.map(read), before);
    assert_ne!(read("a/node.pem"), certificate);
    let names = ["*.tollgate.tollgate", "*.example", "127.0.0.1", "a", "fd00::1", "localhost"];
    assert_eq!(names_of(&read("a/node.pem")).unwrap(), names);
    assert_eq!(fs::metadata(path("a/node.key")).unwrap().permissions().mode() & 0o777, 0o644);
    assert_eq!(read("a/ca.pem"), read("ca.pem"));
    assert_eq!(read("c/administrator.token"), read("administrator.token"));
}

#[test]
fn a_second_init_writes_nothing_that_the_first_nodes_would_refuse() {
    let directory = TempDir::new().unwrap();
    let path = |file: &str| directory.path().join("secrets").join(file);
    assert!(run(directory.path(), "init a").status.success());
    let certificate = fs::read(path("a/node.pem")).unwrap();

    let refused =
        |args: &str, words: &str| assert_fails(&run(directory.path(), args), EXIT_CONFLICT, &[words]);
    refused("init b a --cluster other", "for the cluster tollgate, not other");
    refused("init b", "a second cluster");
    for file in ["administrator.token", "ca.pem"] {
        fs::remove_file(path(file)).unwrap();
        refused("init a b", &format!("{file} is missing"));
    }
    refused("cert authority --dir secrets", "ca.key already exists");
    assert_eq!(fs::read(path("a/node.pem")).unwrap(), certificate);
    assert!(!path("b").exists());
}

#[test]
fn refounding_changes_only_the_name_the_peers_and_the_certificates() {
    let directory = TempDir::new().unwrap();
    let path = |file: &str| directory.path().join("secrets").join(file);
    let read = |file: &str| fs::read_to_string(path(file)).unwrap();
    assert!(run(directory.path(), "init a").status.success());
    fs::write(path("a/tollgate.toml"), read("a/tollgate.toml") + "# edited\n").unwrap();
    let config = read("a/tollgate.toml");
    let kept = ["ca.pem", "administrator.token"].map(read);

    assert_fails(&run(directory.path(), "init a --cluster second"), EXIT_CONFLICT, &["--refound"]);
    assert_fails(&run(directory.path(), "init a --refound"), EXIT_INVALID_INPUT, &["--cluster"]);
    assert!(run(directory.path(), "init a --cluster second --refound").status.success());
    assert_eq!(read("a/tollgate.toml"), config.replace(r#"name = "tollgate""#, r#"name = "second""#));
    assert_eq!(names_of(&read("a/node.pem")).unwrap()[0], "*.second.tollgate");
    assert_eq!(["ca.pem", "administrator.token"].map(read), kept);

    // All founders need the same peers, also if only some machines are new.
    assert!(run(directory.path(), "init a x y --cluster mixed --refound").status.success());
    for node in ["a", "x"] {
        assert!(read(&format!("{node}/tollgate.toml")).contains(r#"peers = ["a:7601", "x:7601", "y:7601"]"#));
    }

    // A cluster that keeps its name may be running, so it keeps its peers too.
    let config = read("a/tollgate.toml");
    assert!(run(directory.path(), "init a z --cluster mixed --refound").status.success());
    assert_eq!(read("a/tollgate.toml"), config);

    // The old machines may all be lost, but the new cluster then needs a name of its own.
    assert_fails(
        &run(directory.path(), "init b --cluster mixed --refound"),
        EXIT_CONFLICT,
        &["a second cluster"],
    );
    assert!(run(directory.path(), "init b --cluster third --refound").status.success());
    assert!(run(directory.path(), "init b --cluster third").status.success());
}

#[test]
fn init_writes_nothing_for_hosts_that_cannot_form_a_cluster() {
    let directory = TempDir::new().unwrap();
    let sixteen = (0..16).map(|number| format!("node{number}")).collect::<Vec<_>>().join(" ");
    for (hosts, words) in [
        ("0.0.0.0", "DNS name or IP address"),
        ("https://a.example", "DNS name or IP address"),
        ("../a", "DNS name or IP address"),
        ("*.example", "DNS name or IP address"),
        ("a:65534", "1 to 65533"),
        ("a A:7700", "the same machine"),
        ("localhost 127.0.0.1:7602", "the same ports"),
        ("localhost a", "only one of them is on loopback"),
        (sixteen.as_str(), "at most 15"),
        ("a --cluster Big", "--cluster"),
    ] {
        assert_fails(&run(directory.path(), &format!("init {hosts}")), EXIT_INVALID_INPUT, &[words]);
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn an_open_port_beyond_loopback_stops_the_start_before_any_data_is_written() {
    let directory = TempDir::new().unwrap();
    let upstream =
        "[[upstream]]\nresource = \"crm\"\norigin = \"http://127.0.0.1:9\"\nlisten = \"0.0.0.0:1\"";
    fs::write(directory.path().join("vendors.toml"), upstream).unwrap();
    let up = "up crm=http://127.0.0.1:9 --limit 1/s";
    let tokens = ["--require-tokens", "--insecure=client"];
    for (args, words) in [
        ("server --listen-client=0.0.0.0:0".to_owned(), tokens),
        ("server --listen-client=[::]:0 --insecure=peer".to_owned(), tokens),
        ("server --listen-peer=0.0.0.0:0 --require-tokens".to_owned(), ["--tls-peer", "--insecure=peer"]),
        (format!("{up} --listen-client=0.0.0.0:0"), tokens),
        (format!("{up} --listen=0.0.0.0:0"), tokens),
        ("up vendors.toml".to_owned(), tokens),
        (
            "proxy crm=http://127.0.0.1:9 --listen=0.0.0.0:0 --store=calls.db --nodes=127.0.0.1:9".to_owned(),
            tokens,
        ),
    ] {
        assert_fails(&run(directory.path(), &args), EXIT_INVALID_INPUT, &words);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "{args}");
    }
}
