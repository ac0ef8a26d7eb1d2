//! `tollgate init` and `tollgate cert` with a company's own authority, which OpenSSL makes and judges.

use std::{fs, process::Command};

use tempfile::TempDir;

use crate::harness::{CommandOutput, run_to_exit, tollgate_command};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A directory with an authority's files.
struct Secrets(TempDir);

impl Secrets {
    fn from_script(script: &str) -> Secrets {
        let secrets = Secrets(TempDir::new().unwrap());
        secrets.shell(script);
        secrets
    }

    #[track_caller]
    fn shell(&self, script: &str) {
        let output = Command::new("sh").args(["-ec", script]).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn tollgate(&self, args: &str) -> CommandOutput {
        let mut command = tollgate_command();
        command.current_dir(self.0.path()).args(args.split(' ')).arg("--dir=.");
        run_to_exit(command)
    }

    /// Issues each kind of certificate, and verifies it with the authorities in the file `trusted`.
    #[track_caller]
    fn assert_signs_for(&self, trusted: &str) {
        for (args, file, purpose) in [
            ("init a.example", "a.example/node.pem", "sslclient"),
            ("cert node 1 --host a.example", "node-1.pem", "sslserver"),
            ("cert proxy --host proxy.example", "proxy.pem", "sslserver"),
            ("cert client worker", "worker.pem", "sslclient"),
        ] {
            self.tollgate(args).assert_succeeds();
            self.shell(&format!(
                "openssl verify -purpose {purpose} -CAfile {trusted} -untrusted {file} {file}"
            ));
        }
    }

    fn file_count(&self) -> usize {
        fs::read_dir(self.0.path()).unwrap().count()
    }
}

#[test]
fn an_authority_from_openssl_verifies_the_certificates_whatever_its_key_and_name() {
    for (make_key, subject) in [
        ("genrsa -out ca.key 2048", "/C=US/O=Example/CN=Example CA"),
        ("genrsa -traditional -out ca.key 2048", "/DC=com/DC=example/OU=a/OU=b/CN=Example CA"),
        ("ecparam -genkey -name prime256v1 -out ca.key", "/O=Example/emailAddress=pki@example.com"),
        ("ecparam -genkey -name secp384r1 -noout -out ca.key", "/O=Example+OU=Security/CN=Example CA"),
        ("genpkey -algorithm ed25519 -out ca.key", "/CN=Example CA"),
    ] {
        let script =
            format!("openssl {make_key}; openssl req -x509 -key ca.key -subj '{subject}' -out ca.pem");
        Secrets::from_script(&script).assert_signs_for("ca.pem");
    }
}

#[test]
fn a_client_that_trusts_only_the_root_accepts_the_certificates_of_an_intermediate_authority() {
    let secrets = Secrets::from_script(&format!(
        "openssl req -x509 {NEW_KEY} -subj /O=Example/CN=Root -keyout root.key -out root.pem
         openssl req -x509 {NEW_KEY} -subj /O=Example/CN=Services -CA root.pem -CAkey root.key -keyout ca.key -out ca.pem"
    ));
    secrets.assert_signs_for("root.pem");
}

#[test]
fn a_replaced_authority_signs_the_renewals() {
    let secrets = Secrets::from_script("true");
    secrets.tollgate("init a.example").assert_succeeds();
    secrets.shell(&format!(
        "openssl req -x509 {NEW_KEY} -subj /O=Example/CN=Root -keyout new.key -out new.pem
         cat new.pem ca.pem > both.pem; mv both.pem ca.pem"
    ));
    secrets.tollgate("init a.example").assert_fails_with(1, "does not match the file's first certificate");
    secrets.shell("mv new.key ca.key");
    secrets.assert_signs_for("new.pem");
}

#[test]
fn nothing_is_written_with_an_authority_that_would_not_verify_it() {
    for (options, problem) in [
        ("-addext basicConstraints=CA:FALSE", "lack CA:TRUE"),
        ("-addext keyUsage=digitalSignature", "lacks keyCertSign"),
        ("-addext extendedKeyUsage=serverAuth", "lacks clientAuth"),
        // Only the second node's name is excluded.
        ("-addext 'nameConstraints=excluded;DNS:b.example'", "name constraints must permit"),
        ("-pkeyopt ec_paramgen_curve:P-521", "P-256, P-384 or Ed25519"),
        (
            "; openssl pkey -in ca.key -aes256 -passout pass:secret -out locked; mv locked ca.key",
            "passphrase",
        ),
    ] {
        let script =
            format!("openssl req -x509 {NEW_KEY} -subj /CN=Root -keyout ca.key -out ca.pem {options}");
        let secrets = Secrets::from_script(&script);
        secrets.tollgate("init a.example b.example").assert_fails_with(1, problem);
        secrets.tollgate("cert node --host b.example").assert_fails_with(1, problem);
        assert_eq!(secrets.file_count(), 2, "{options}");
    }
}

#[test]
fn an_authority_without_its_key_asks_for_that_key() {
    let secrets = Secrets::from_script("true");
    secrets.tollgate("init a.example").assert_succeeds();
    secrets.shell("mv ca.key offline.key");
    for args in ["init a.example", "cert proxy --host proxy.example", "cert client worker"] {
        let refused = secrets.tollgate(args).assert_fails_with(1, "Copy ca.key back");
        assert!(!refused.stderr.contains("cert authority"), "{}", refused.stderr);
    }
}
