//! Finds the name of the LLM model in a streaming `multipart/form-data` body, such as an upload of audio to
//! transcribe.

use super::form::RequestForm;

/// A longer line is part of a file, and only its start is kept.
const LINE_BYTES_MAX: usize = 200;

/// The header that every field of a form has.
const DISPOSITION: &[u8] = b"content-disposition:";

/// Reads a form piece by piece, with bounded memory.
pub struct FormModel {
    /// The name of the model's field.
    field: Option<String>,
    /// The boundary line before the first field. Until that field, each line with `--` is a candidate,
    /// because a preamble may come first.
    boundary: Vec<u8>,
    /// Whether the first field has begun. From then on, `boundary` is fixed.
    is_past_preamble: bool,
    /// The start of the line that is being read.
    line: Vec<u8>,
    section: Section,
    model: Option<String>,
}

/// The parser's state: whether the next line is a header or a value, and whether it belongs to the model's
/// field.
#[derive(Clone, Copy)]
enum Section {
    Headers,
    HeadersOfModel,
    Model,
    OtherValue,
}

impl FormModel {
    /// A reader for one body. `request` says where a JSON body names the model, such as `/model`. The
    /// multipart field has the same name.
    pub fn new(request: &RequestForm) -> FormModel {
        let field =
            request.model_at.as_ref().map(|pointer| pointer.to_string().trim_start_matches('/').to_owned());
        FormModel {
            field,
            boundary: Vec::new(),
            is_past_preamble: false,
            line: Vec::new(),
            section: Section::OtherValue,
            model: None,
        }
    }

    /// Reads the next bytes.
    pub fn feed(&mut self, data: &[u8]) {
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            let room = LINE_BYTES_MAX - self.line.len();
            self.line.extend_from_slice(&piece[..piece.len().min(room)]);
            if piece.ends_with(b"\n") {
                self.end_line();
                self.line.clear();
            }
        }
    }

    /// The value of the model's field.
    pub fn finish(self) -> Option<String> {
        self.model
    }

    fn end_line(&mut self) {
        let line = self.line.trim_ascii();
        if !self.is_past_preamble && line.starts_with(b"--") {
            self.boundary = line.to_vec();
        }
        let is_boundary = line.starts_with(b"--") && line.starts_with(&self.boundary);
        let is_disposition =
            line.get(..DISPOSITION.len()).is_some_and(|name| name.eq_ignore_ascii_case(DISPOSITION));
        if matches!(self.section, Section::Headers) && is_disposition {
            self.is_past_preamble = true;
        }

        // Each field has a boundary, headers, an empty line, and then its value.
        let names_model = || self.field.is_some() && field_name(line) == self.field.as_deref();
        self.section = match self.section {
            _ if is_boundary => Section::Headers,
            Section::Headers if line.is_empty() => Section::OtherValue,
            Section::Headers if names_model() => Section::HeadersOfModel,
            Section::HeadersOfModel if line.is_empty() => Section::Model,
            Section::Model => {
                self.model = Some(String::from_utf8_lossy(line).into_owned());
                Section::OtherValue
            }
            section => section,
        };
    }
}

/// The `name` parameter of a part's header. .NET writes it without quotes.
fn field_name(header: &[u8]) -> Option<&str> {
    let mut parameters = str::from_utf8(header).ok()?.split(';').skip(1);
    parameters.find_map(|parameter| parameter.trim().strip_prefix("name=")).map(|name| name.trim_matches('"'))
}
