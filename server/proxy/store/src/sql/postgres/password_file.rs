//! libpq's password file, whose lines are `host:port:database:user:password`.

use std::{fs, mem, path::Path};

const PASSWORD_FIELD: usize = 4;

/// The password of the first line whose first four fields match `login`: the host, the port, the database and
/// the user.
pub(super) fn find(file: &Path, login: [&str; 4]) -> Option<String> {
    // Like libpq, ignore a file that cannot be read. The server then reports the missing password.
    let text = fs::read_to_string(file).ok()?;
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let fields = fields(line);
        let is_match = fields.iter().zip(login).all(|(field, wanted)| field == "*" || field == wanted);
        if is_match && let Some(password) = fields.get(PASSWORD_FIELD) {
            return Some(password.clone());
        }
    }
    None
}

/// Splits a line at its colons. A backslash escapes a colon or another backslash.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => field.extend(characters.next()),
            ':' => fields.push(mem::take(&mut field)),
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}
