//! The comments of the `.proto` files. They become the descriptions in the OpenAPI document, and affect
//! nothing else.

use prost_reflect::FileDescriptor;

/// Returns the comment above an element of a `.proto` file. `path` is the element's location in the file's
/// descriptor.
pub fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let Some(source) = &file.file_descriptor_proto().source_code_info else { return String::new() };
    for location in &source.location {
        if location.path == path
            && let Some(comment) = &location.leading_comments
        {
            let lines: Vec<&str> = comment.lines().map(str::trim).collect();
            return lines.join("\n").trim().to_owned();
        }
    }
    String::new()
}
