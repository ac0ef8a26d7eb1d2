//! The rows that earlier files of results list as sent. Those files keep a row's fields after the proxy has
//! erased its response.
//!
//! A file of results is the copy of the user's file that `tollgate import` writes, with added columns for
//! each row's outcome. Each row is sent as one call, which has an id at the proxy.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    ops::Range,
    os::unix::fs::FileExt,
};

use crate::{
    Digest, Field, KeyGenerator, ListedResult, ListedResults, ListedState, Mapping, Request, Result,
    ResultCells, Row, RunLabel, Sheet, temp_file_error,
};

/// An index of those rows, with one entry for each call. Their cells are in a temporary file.
pub struct Archive {
    rows: Vec<ArchivedRow>,
    /// The index in `rows` for each call id.
    by_call: HashMap<String, usize>,
    /// For each idempotency key that the current run would give a row: the row's index in `rows`, and its
    /// request's digest.
    by_key: HashMap<String, (usize, Digest)>,
    request_digests: HashSet<Digest>,
    /// The requests that are listed as `changed` versions of a known call.
    changed_requests: HashSet<Digest>,
    failed_rows: Vec<FailedRow>,
    cell_file: File,
    /// The number of bytes written to `cell_file`.
    cell_file_length: u64,
}

/// A row of the archive.
pub struct ArchivedRow {
    /// The row's state and call.
    pub listed_result: ListedResult,
    /// Identifies the [record](Request::record_hash) at the vendor, such as a contact, that the row writes
    /// to.
    pub record: Option<Digest>,
    /// The row's number in the newest file that lists it.
    pub number: u64,
    /// The byte range of the row's added cells in the temporary file.
    cells: Range<u64>,
}

/// A row that earlier results list as `failed`.
pub struct FailedRow {
    /// The id of the row's call.
    pub call: String,
    /// The row's number in its file.
    pub number: u64,
    /// The request that the current run would make of the row.
    pub request: Option<Digest>,
    text: String,
}

impl FailedRow {
    /// Whether `row` looks like a correction of this row: one stretch differs, and is at most a third of the
    /// text.
    pub fn resembles(&self, sheet: &Sheet, row: &Row) -> bool {
        let text = text_of(sheet, row);
        let (old, new) = (self.text.as_bytes(), text.as_bytes());
        let prefix = old.iter().zip(new).take_while(|(a, b)| a == b).count();
        let suffix =
            old[prefix..].iter().rev().zip(new[prefix..].iter().rev()).take_while(|(a, b)| a == b).count();
        3 * (prefix + suffix) >= 2 * old.len().max(new.len())
    }
}

/// The user's own cells of a row.
fn text_of(sheet: &Sheet, row: &Row) -> String {
    let cells =
        row.cells.iter().filter(|(column, cell)| !sheet.is_result_column(*column) && !cell.is_empty());
    cells.map(|(_, cell)| cell.json().replace('"', "")).collect::<Vec<_>>().join(",")
}

impl Archive {
    /// An archive without rows.
    pub fn new() -> Result<Archive> {
        let cell_file = tempfile::tempfile().map_err(temp_file_error)?;
        Ok(Archive {
            rows: Vec::new(),
            by_call: HashMap::new(),
            by_key: HashMap::new(),
            request_digests: HashSet::new(),
            changed_requests: HashSet::new(),
            failed_rows: Vec::new(),
            cell_file,
            cell_file_length: 0,
        })
    }

    /// Adds a file of results. Add the newest file first. The other arguments are those of the current run:
    /// `label` has its import and tag, on which idempotency keys depend, and `fields` are the fields of a
    /// response that get a column.
    pub fn add(
        &mut self,
        sheet: &Sheet,
        mapping: &Mapping<'_>,
        label: &RunLabel,
        fields: &[Field],
    ) -> Result<()> {
        let listed_results = ListedResults::new(sheet, label, fields);
        // The mapping turns a row into a request. It may fail for an earlier file, which can lack a column,
        // or for single rows. Such rows get no key, but can still be found by their call ids.
        let mapping = mapping.for_results(sheet).ok();
        let mut keys = KeyGenerator::new(&label.import, &label.tag);
        for row in sheet.rows()? {
            let row = row?;
            let request = mapping.as_ref().and_then(|mapping| mapping.request(&row).ok().flatten());
            // Do this even for rows that are skipped below, because a key depends on the number of equal rows
            // before it.
            let key = request.as_ref().and_then(|request| keys.next(request, row.number).ok());
            let Some(listed_result) = listed_results.read(&row) else { continue };
            if listed_result.state == ListedState::Changed && listed_result.call.is_some() {
                self.changed_requests.extend(request.as_ref().map(Request::digest));
            }
            let may_be_performed =
                matches!(listed_result.state, ListedState::Succeeded | ListedState::Unknown);
            if !may_be_performed {
                let has_failed = ResultCells::of(sheet, &row).get("state").as_deref() == Some("\"failed\"");
                // With another query or body, the same row may be an unrelated write.
                if has_failed
                    && !listed_result.is_other_variant
                    && let Some(call) = listed_result.call
                {
                    let request = request.as_ref().map(Request::digest);
                    self.failed_rows.push(FailedRow {
                        call,
                        number: row.number,
                        request,
                        text: text_of(sheet, &row),
                    });
                }
                continue;
            }

            let index = match self.find_same_call(&listed_result, key.as_deref()) {
                Some(index) => {
                    self.fill_missing_result(index, &listed_result, sheet, &row)?;
                    index
                }
                None => self.push_row(listed_result, request.as_ref(), sheet, &row)?,
            };
            if let (Some(key), Some(request)) = (key, request) {
                self.request_digests.insert(request.digest());
                self.by_key.entry(key).or_insert((index, request.digest()));
            }
        }
        Ok(())
    }

    /// The row in which a newer file has listed the same call. A result without a call id is matched by its
    /// idempotency key.
    fn find_same_call(&self, listed_result: &ListedResult, key: Option<&str>) -> Option<usize> {
        match &listed_result.call {
            Some(call) => self.find_by_call(call),
            None => self.find_by_key(key?).map(|(index, _)| index),
        }
    }

    /// Archives a call that no newer file has listed, and returns its index.
    fn push_row(
        &mut self,
        listed_result: ListedResult,
        request: Option<&Request>,
        sheet: &Sheet,
        row: &Row,
    ) -> Result<usize> {
        let index = self.rows.len();
        if let Some(call) = &listed_result.call {
            self.by_call.insert(call.clone(), index);
        }
        let cells = self.store_cells(sheet, row)?;
        self.rows.push(ArchivedRow {
            listed_result,
            number: row.number,
            record: request.and_then(Request::record_hash),
            cells,
        });
        Ok(index)
    }

    /// Takes an older file's cells if only that file has the whole result: a response, and a column for each
    /// wanted field.
    fn fill_missing_result(
        &mut self,
        index: usize,
        older: &ListedResult,
        sheet: &Sheet,
        row: &Row,
    ) -> Result<()> {
        if older.has_result && !self.rows[index].listed_result.has_result {
            self.rows[index].cells = self.store_cells(sheet, row)?;
            self.rows[index].listed_result.has_result = true;
        }
        Ok(())
    }

    /// All rows. The other methods name a row by its position in this list.
    pub fn rows(&self) -> &[ArchivedRow] {
        &self.rows
    }

    /// The rows that the files list as `failed`. They are not in `rows`.
    pub fn failed_rows(&self) -> &[FailedRow] {
        &self.failed_rows
    }

    /// The row that has this call.
    pub fn find_by_call(&self, id: &str) -> Option<usize> {
        self.by_call.get(id).copied()
    }

    /// The newest row that has this idempotency key, and the digest of its request.
    pub fn find_by_key(&self, key: &str) -> Option<(usize, Digest)> {
        self.by_key.get(key).copied()
    }

    /// The idempotency keys that the current run would give the rows, each with the position of its newest
    /// row.
    pub fn keys(&self) -> impl Iterator<Item = (usize, &str)> {
        self.by_key.iter().map(|(key, (index, _))| (*index, key.as_str()))
    }

    /// Whether any row has this request, under any key.
    pub fn has_request(&self, request: &Request) -> bool {
        self.request_digests.contains(&request.digest())
    }

    /// Whether an earlier file had this request already, as an edit of a row that was sent.
    pub fn has_changed_row(&self, request: &Request) -> bool {
        self.changed_requests.contains(&request.digest())
    }

    /// Reads a row's added cells back from the temporary file.
    pub fn cells(&self, index: usize) -> Result<ResultCells> {
        let Range { start, end } = self.rows[index].cells;
        let mut json = vec![0; (end - start) as usize];
        self.cell_file.read_exact_at(&mut json, start).map_err(temp_file_error)?;
        Ok(ResultCells(serde_json::from_slice(&json).map_err(temp_file_error)?))
    }

    fn store_cells(&mut self, sheet: &Sheet, row: &Row) -> Result<Range<u64>> {
        let json = serde_json::to_vec(&ResultCells::of(sheet, row).0).map_err(temp_file_error)?;
        let start = self.cell_file_length;
        self.cell_file.write_all_at(&json, start).map_err(temp_file_error)?;
        self.cell_file_length += json.len() as u64;
        Ok(start..self.cell_file_length)
    }
}
