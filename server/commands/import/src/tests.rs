//! Tests how an import turns the rows of a file into requests, idempotency keys and a results file.

use proptest::prelude::*;

use super::*;

/// A file with two rows. The first name contains a comma, quotes and a line break, and the second is empty.
const CONTACTS_CSV: &str =
    "email,name,zip\nada@example.com,\"Zoë, \"\"Z\"\"\nLee\",00123\nbob@example.com,,+49 30\n";

/// The value of `--repeat` if the flag is absent.
const NO_REPEAT_TAG: &str = "";

/// A row number. `KeyGenerator` uses it only for error messages.
const ANY_ROW: u64 = 2;

fn read_sheet(bytes: &[u8]) -> Result<Sheet> {
    Sheet::read(bytes, &ParseHints::default())
}

fn options(method: &str, target: &str) -> Options {
    Options { method: method.to_owned(), target: target.to_owned(), ..Options::default() }
}

fn build_requests(bytes: &[u8], options: Options) -> Result<Vec<Request>> {
    let sheet = read_sheet(bytes)?;
    let mapping = Mapping::new(&sheet, options)?;
    sheet.rows()?.filter_map(|row| row.and_then(|row| mapping.request(&row)).transpose()).collect()
}

fn request_bodies(bytes: &[u8]) -> Result<Vec<String>> {
    Ok(build_requests(bytes, options("POST", "a"))?.into_iter().map(|request| request.body).collect())
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

/// The file of results in which each row has this outcome.
fn results_file(bytes: &[u8], outcome: &Outcome) -> Vec<u8> {
    let sheet = read_sheet(bytes).unwrap();
    let fields = ["id".parse().unwrap()];
    let mut results = Results::begin(&sheet, &fields, "POST a".to_owned(), Vec::new()).unwrap();
    for row in sheet.rows().unwrap() {
        results.add(&row.unwrap(), Some(outcome)).unwrap();
    }
    results.end()
}

#[test]
fn all_separators_encodings_and_line_endings_give_the_same_requests() {
    let expected = [
        r#"{"email":"ada@example.com","name":"Zoë, \"Z\"\nLee","zip":"00123"}"#,
        r#"{"email":"bob@example.com","zip":"+49 30"}"#,
    ];
    // Replaces each comma, except the one inside a cell.
    let separated_by = |separator: &str| {
        CONTACTS_CSV.replace("Zoë, ", "\u{1}").replace(',', separator).replace('\u{1}', "Zoë, ")
    };
    let texts = [
        CONTACTS_CSV.to_owned(),
        CONTACTS_CSV.trim_end().to_owned(),
        format!("\u{feff}{}", CONTACTS_CSV.replace('\n', "\r\n")),
        CONTACTS_CSV.replace('\n', "\r"),
        separated_by(";"),
        separated_by("\t"),
        format!("sep=|\r\n{}", separated_by("|")),
        // Titles above the header, empty rows, and padding at the ends of rows.
        format!("Contacts of Q4\n{CONTACTS_CSV}"),
        format!("Contacts;;\n;;\n{}\n;;\n", separated_by(";")),
        format!("\nExported,today\n\n{}", CONTACTS_CSV.replace("\nbob", "\n \n,,\nbob")),
        CONTACTS_CSV.replace("zip\n", "zip,,\n").replace("30\n", "30,,\n"),
        r#"{"zip": "00123", "email": "ada@example.com", "name": "Zoë, \"Z\"\nLee"}

           {"email": "bob@example.com", "name": null, "zip": "+49 30"}"#
            .to_owned(),
    ];
    let encoded = [
        utf16(&format!("\u{feff}{}", separated_by("\t")), u16::to_le_bytes),
        utf16(CONTACTS_CSV, u16::to_be_bytes),
        encoding_rs::WINDOWS_1252.encode(CONTACTS_CSV).0.into_owned(),
    ];
    for file in texts.map(String::into_bytes).into_iter().chain(encoded) {
        assert_eq!(
            request_bodies(&file).as_deref(),
            Ok(&expected.map(str::to_owned)[..]),
            "{}",
            String::from_utf8_lossy(&file)
        );
    }
}

#[test]
fn a_single_column_is_not_split_and_keeps_its_header() {
    for (file, body) in [
        ("to\na@x.io; b@x.io\nc@x.io; d@x.io\n", r#"{"to":"a@x.io; b@x.io"}"#),
        ("My list\n\nname\nZoë\n", r#"{"name":"Zoë"}"#),
    ] {
        assert_eq!(request_bodies(file.as_bytes()).unwrap()[0], body);
    }
}

#[test]
fn the_error_for_an_invalid_file_names_the_cause_and_the_row() {
    let long = format!("a,b\n1,\"{}", "x".repeat(2 << 20));
    for (file, message) in [
        (&b"PK\x03\x04\x14\x00"[..], "workbook (.xlsx"),
        (b"", "no rows"),
        (b"a,b,A\n1,2,3\n", "row 1 has the column `A` twice"),
        (b"a,b\n\"1\n1\",2\n\n1,2,3\n", "row 4 has 3 cells"),
        (b"a,b\n1,2\n1\n1,2\n", "row 3 has only 1"),
        (b"a,,c\n1,2,3\n", "row 2 has a value in column 2"),
        (b"a,b\n1,\"2\n3,4\n", "row 2 opens a quote"),
        (long.as_bytes(), "row 2 has more than 1 MiB"),
        (b"ada@example.com,Ada\nbob@example.com,Bob\n", "seems to be data"),
        (b"a\n\xC3\xA9\n\xE9\n", "line 3 is not UTF-8"),
        (b"{\"a\": 1}\n{\"a\": 1,}\n", "line 2 is not one JSON object"),
        (b"[{\"a\": 1}]", "jq -c"),
        (b"# export\n{\"a\": 1}\n", "line 1 is not one JSON object"),
        (b"a,b\n1,\"Big\n2,B\n3,\"C\"\n", "row 2 has text after a closing quote"),
        (b"a,b\n1,\"Bob\" Smith\n", "row 2 has text after a closing quote"),
        (b"Full name\nDoe, Jane\nRoe, Rick\n", "row 2 has 2 cells"),
        (b"a,b\n1,2\na,b\n", "row 3 repeats the header"),
        (b"company\nAcme, Inc\nFoo, Ltd\n", "row 2 has 2 cells"),
        (b"name,\nAda,\nBob,note\nCyd,\n", "row 3 has a value in column 2"),
    ] {
        let problem = request_bodies(file).unwrap_err();
        assert!(problem.contains(message), "{message}: {problem}");
    }
}

#[test]
fn a_cell_is_escaped_in_the_path_the_query_and_the_body() {
    let body = Some(r#"{"q": "{ id }", "n": "{n}", "name": "Dr {id}", "more": {"x": "{empty}"}}"#.to_owned());
    let options = Options {
        body,
        column_types: vec![("N".to_owned(), ColumnType::Number)],
        ..options("patch", "a/{id}?q={id}&e={empty}")
    };
    // The id is `x/?&#"{n}`, whose characters have a meaning in URLs, JSON and templates.
    let file = b"id,n,empty\n\"x/?&#\"\"{n}\",+007.50,\n";
    let request = build_requests(file, options.clone()).unwrap().remove(0);
    let encoded_id = "x%2F%3F%26%23%22%7Bn%7D";
    assert_eq!(request.method, "PATCH");
    assert_eq!(request.path, format!("/a/{encoded_id}?q={encoded_id}"));
    assert_eq!(request.body, r#"{"n":7.50,"name":"Dr x/?&#\"{n}","q":"{ id }"}"#);

    // A cell that is invalid in its position fails its row.
    for (row, message) in [
        ("..,1,", "cannot be a part"),
        ("tollgate-key=a,1,", "cannot be a part"),
        (",1,", "`id` is empty"),
        ("a,\"1,5\",", "a number"),
    ] {
        let problem = build_requests(format!("id,n,empty\n{row}").as_bytes(), options.clone()).unwrap_err();
        assert!(problem.starts_with("row 2: ") && problem.contains(message), "{problem}");
    }
}

#[test]
fn empty_cells_are_sent_only_if_the_user_asks_to_clear_their_fields() {
    let sheet = read_sheet(b"id,Size,note\n7,,\n").unwrap();
    let renamed = vec![("size".to_owned(), "n".to_owned())];
    let cleared = r#"{"data":[{"n":null,"note":""}]}"#;
    for (clears_empty, expected_body) in [(false, None), (true, Some(cleared))] {
        let column_types = vec![("size".to_owned(), ColumnType::Number)];
        let options =
            Options { clears_empty, column_types, renamed: renamed.clone(), ..options("PATCH", "a/{id}") };
        let mut mapping = Mapping::new(&sheet, options).unwrap();
        mapping.put_fields_at("/data/0");
        let row = sheet.rows().unwrap().next().expect("the file has a row").unwrap();
        let body = mapping.request(&row).unwrap().map(|request| request.body);
        assert_eq!(body.as_deref(), expected_body);
    }
}

#[test]
fn reordering_rows_or_columns_keeps_the_idempotency_keys() {
    // The key of each row, or `None` for a row that is refused.
    let idempotency_keys = |file: &str, key: Option<&str>| {
        let requests =
            build_requests(file.as_bytes(), Options { key: key.map(str::to_owned), ..options("POST", "a") });
        let mut keys = KeyGenerator::new("import/a", NO_REPEAT_TAG);
        requests.unwrap().iter().map(|request| keys.next(request, ANY_ROW).ok()).collect::<Vec<_>>()
    };
    let original = idempotency_keys("a,b\n1,x\n2,y\n1,x\n", None);
    let [x, y, repeated_x] = &original[..] else { panic!("expected three keys: {original:?}") };
    assert_ne!(x, repeated_x);

    // Swap the columns, insert a row, and move the other rows.
    let reordered = idempotency_keys("b,a\nz,3\ny,2\nx,1\nx,1\n", None);
    let (inserted_z, moved) = reordered.split_first().unwrap();
    assert_eq!(moved.to_vec(), vec![y.clone(), x.clone(), repeated_x.clone()]);
    assert!(!original.contains(inserted_z));

    // With `--key`, only that column counts, without the case of an email or the leading zeros of a number.
    let keyed = idempotency_keys("a,b\nK@x,old\n007,old\nId,old\nID,old\n", Some("a"));
    let [email, number, id, upper_case_id] = &keyed[..] else { panic!("expected four keys: {keyed:?}") };
    assert_eq!(idempotency_keys("a,b\nk@x,new\n7,new\n", Some("a")), vec![email.clone(), number.clone()]);
    assert!(upper_case_id.is_some() && id != upper_case_id, "letter case counts in an id");
    assert_eq!(idempotency_keys("a,b\nk,old\nk,new\n", Some("a"))[1], None, "a repeated key is refused");
}

#[test]
fn the_idempotency_key_is_the_same_across_imports_only_for_post_requests() {
    for (method, is_same) in [("POST", true), ("PATCH", false), ("GET", false)] {
        let request = build_requests(b"id,b\n1,2\n", options(method, "a/{id}")).unwrap().remove(0);
        let [one, other] = ["import/one", "import/other"]
            .map(|import| KeyGenerator::new(import, NO_REPEAT_TAG).next(&request, ANY_ROW));
        assert_eq!(one == other, is_same, "{method}");
    }
}

#[test]
fn only_writes_to_the_same_record_share_an_ordering_key() {
    let ordering_keys = |method, target| {
        let requests = build_requests(b"email,list\na@x,1\nA@x,2\nb@x,1\n,1\n", options(method, target));
        requests.unwrap().iter().map(Request::order_header).collect::<Vec<_>>()
    };
    let creates = ordering_keys("POST", "a");
    let [a, upper_case_a, b, without_email] = &creates[..] else { panic!("expected four rows: {creates:?}") };
    assert_eq!(a, upper_case_a);
    assert_ne!(a, b);
    assert_eq!(without_email, "none");
    assert_eq!(ordering_keys("PATCH", "a/{list}")[0], "path");
    assert_eq!(ordering_keys("GET", "a/{list}")[0], "none");
}

#[test]
fn the_results_file_appends_each_outcome_to_its_row_in_the_input_format() {
    let failed = Outcome {
        state: "failed".to_owned(),
        status: Some(400),
        body: r#"{"message": "=bad", "errors": [{"field": "zip", "message": "short"}]}"#.to_owned(),
        ..Outcome::default()
    };
    let written = String::from_utf8(results_file(b"Title\na;b\n\n+49;-5\n", &failed)).unwrap();
    let header =
        "a;b;tollgate_state;tollgate_status;tollgate_message;tollgate_id;tollgate_target;tollgate_call";
    assert_eq!(
        written,
        format!("\u{feff}Title\r\n{header}\r\n\r\n'+49;-5;failed;400;\"'=bad; zip: short\";;POST a;\r\n")
    );

    // JSON Lines need no escaping, and their numbers keep every digit.
    let body = r#"{"id": 123456789012345678901234567890}"#.to_owned();
    let succeeded = Outcome { state: "succeeded".to_owned(), body, ..Outcome::default() };
    let expected = r#"{"b":1.10,"a":"=","tollgate_state":"succeeded","tollgate_status":null,"tollgate_message":null,"tollgate_id":123456789012345678901234567890,"tollgate_target":"POST a","tollgate_call":null}"#;
    assert_eq!(
        String::from_utf8(results_file(br#"{"b": 1.10, "a": "="}"#, &succeeded)).unwrap().trim_end(),
        expected
    );
}

#[test]
fn the_message_of_a_failed_row_includes_the_error_code_from_the_vendor_response() {
    for (body, message) in [
        (r#"[{"errorCode": "DUPLICATE_VALUE", "message": "taken"}]"#, "DUPLICATE_VALUE: taken"),
        (r#"{"success": false, "errors": [{"statusCode": "BAD_EMAIL", "message": "no"}]}"#, "BAD_EMAIL: no"),
        (r#"{"type": "error", "error": {"code": "too_long", "message": "no"}}"#, "too_long: no"),
        (r#"{"error": "RecordInvalid", "description": "no"}"#, "RecordInvalid: no"),
        (
            r#"{"error": {"code": 400, "status": "INVALID_ARGUMENT", "message": "no"}}"#,
            "INVALID_ARGUMENT: no",
        ),
        (r#"{"code": 21211, "message": "no"}"#, "21211: no"),
        (r#"{"statusCode": 400, "error": "no"}"#, "no"),
    ] {
        assert_eq!(
            Outcome { status: Some(400), body: body.to_owned(), ..Outcome::default() }.message(),
            message
        );
    }
}

#[test]
fn an_empty_cell_is_sent_as_null_if_the_preset_clears_fields_with_null() {
    let sheet = read_sheet(b"a,b\n1,\n").unwrap();
    let mut mapping = Mapping::new(&sheet, Options { clears_empty: true, ..options("POST", "a") }).unwrap();
    mapping.clear_with_null(Some(true));
    let body = |mapping: &Mapping<'_>| {
        let first_row =
            mapping.requests(KeyGenerator::new("", NO_REPEAT_TAG)).unwrap().next().unwrap().unwrap();
        let (request, _key) = first_row.expect("the first row is valid");
        request.body
    };

    assert_eq!(body(&mapping), r#"{"a":"1","b":null}"#);
    assert_eq!(body(&mapping.as_in_0_5().unwrap()), r#"{"a":"1","b":""}"#);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn importing_a_results_file_produces_the_same_request_bodies_as_the_original_file(
        rows in prop::collection::vec(["[=+@'\" ,;\t\n1aé-]{0,4}"; 3], 1..6),
        separator in prop::sample::select(vec![",", ";", "\t"]),
        has_sep_line: bool,
    ) {
        let line = |cells: &[String; 3]| cells.each_ref().map(|cell| format!("\"{}\"", cell.replace('"', "\"\""))).join(separator);
        let start = if has_sep_line { format!("sep={separator}\n") } else { String::new() };
        let file = format!("{start}{}\n{}", ["a", "b", "c"].join(separator), Vec::from_iter(rows.iter().map(line)).join("\n"));
        let written_results = results_file(file.as_bytes(), &Outcome::default());
        let filled = |cells: &&[String; 3]| cells.iter().any(|cell| !cell.trim().is_empty());
        prop_assert_eq!(request_bodies(file.as_bytes()).unwrap().len(), rows.iter().filter(filled).count());
        prop_assert_eq!(request_bodies(&written_results), request_bodies(file.as_bytes()));
        prop_assert_eq!(request_bodies(&results_file(&written_results, &Outcome::default())), request_bodies(file.as_bytes()));
    }
}
