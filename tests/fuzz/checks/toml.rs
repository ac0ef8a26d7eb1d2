//! Checks Tollgate's reader of TOML files:
//!
//! * It reads the same values as the `toml` crate.
//! * Resource definitions stay the same when they are written and read again.
//! * Each *fault* (an error in the file) has a message, and any line that it names exists.

use tollgate_definitions::{
    file,
    message::definition,
    text::decode,
    toml_reader::{Fault, Reader, Section, parse},
};
use tollgate_vendors::preset::{self, Presets};
use toml::{Table, Value};

pub fn check(input: &[u8]) {
    let Ok(text) = decode(input.to_vec()) else { return };
    let expected = text.parse::<Table>();
    let table = match parse(&text, "") {
        Ok(table) => table,
        Err(fault) => {
            assert!(expected.is_err(), "{fault}");
            return check_faults(&[fault], &text);
        }
    };

    // The `toml` crate also refuses a number that is out of range. Tollgate's reader does that when it reads
    // the key.
    if let Ok(expected) = &expected {
        check_values(&mut Reader::new(&text), Section::root(&table), expected);
    }

    // Read a file without resources as a preset, which describes a vendor.
    if !Section::root(&table).has("resource") {
        return match preset::read(&text) {
            Ok(_) => assert!(expected.is_ok(), "{expected:?}"),
            Err(faults) => check_faults(&faults.0, &text),
        };
    }
    check_resources_round_trip(&text);
}

/// Checks that the resources of a file stay the same when they are written and read again.
fn check_resources_round_trip(text: &str) {
    match Presets::embedded().read_resources(text) {
        Ok(resources) if resources.is_empty() => {}
        Ok(resources) => {
            let written = file::write(&resources);
            assert!(written.parse::<Table>().is_ok(), "{written}");
            let reread = Presets::embedded().read_resources(&written);
            let reread = reread.unwrap_or_else(|faults| panic!("{faults}\n{written}"));
            let definitions = |resources: Vec<_>| {
                resources.into_iter().map(|resource| definition(resource).unwrap()).collect::<Vec<_>>()
            };
            assert_eq!(definitions(reread), definitions(resources), "{written}");
        }
        Err(faults) => check_faults(&faults.0, text),
    }
}

/// Reads each key as each type. Only the right type gives a value.
fn check_values<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>, expected: &Table) {
    for (key, value) in expected {
        assert_eq!(reader.integer(&mut section, key), value.as_integer(), "{key}");
        assert_eq!(reader.boolean(&mut section, key), value.as_bool(), "{key}");
        assert_eq!(reader.text::<String>(&mut section, key).as_deref(), value.as_str(), "{key}");

        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        let texts: Vec<_> = items.iter().filter_map(Value::as_str).collect();
        assert_eq!(reader.texts(&mut section, key).unwrap_or_default(), texts, "{key}");

        let mut sections = reader.sections(&mut section, key);
        sections.extend(reader.section(&mut section, key));
        let tables: Vec<_> = items.iter().chain([value]).filter_map(Value::as_table).collect();
        assert_eq!(sections.len(), tables.len(), "{key}");
        for (inner, table) in sections.into_iter().zip(tables) {
            check_values(reader, inner, table);
        }
    }
}

fn check_faults(faults: &[Fault], text: &str) {
    assert!(!faults.is_empty());
    let lines = 1..=text.split('\n').count();
    for fault in faults {
        assert!(!fault.problem.is_empty() && fault.line.is_none_or(|line| lines.contains(&line)), "{fault}");
    }
}
