//! Finds the family of LLM models that a call names in its path or its body.

use std::{io, sync::Arc};

use http::HeaderMap;
use tollgate_vendors::usage::{FormModel, NO_FAMILY, PromptReader, UsageForm, family_of};

use crate::{
    call::{Head, Upload},
    parts::{gzip::Coding, headers::media_type, proxy_error::ProxyError},
    state::{definition::Definition, upstream::Upstream},
};

/// The proxy decodes this much of a compressed body in search of the model.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// Returns the model family (a group of models that share limits) on whose limits the call counts.
///
/// `request_format` comes from the route's `model` or `usage` setting. A route with neither setting does not
/// run a model, so it gets `NO_FAMILY`. For example, starting a fine-tuning job only mentions a model.
pub async fn family(
    upstream: &Upstream,
    definition: &Definition,
    request_format: Option<Arc<UsageForm>>,
    head: &Head,
    headers: &HeaderMap,
    upload: &Upload,
) -> Result<String, ProxyError> {
    let Some(request_format) = request_format else { return Ok(NO_FAMILY.to_owned()) };
    // Prefer a model in the path, because the vendor then ignores any model in the body.
    let model = match request_format.request.model_in(head.target.path()) {
        Some(model) => Some(percent_encoding::percent_decode_str(model).decode_utf8_lossy().into_owned()),
        None => model_in_body(request_format, headers, upload).await?,
    };
    let preset = upstream.preset(definition);
    Ok(family_of(preset.as_ref().map_or(&[], |preset| &preset.families), &model.unwrap_or_default()))
}

async fn model_in_body(
    request_format: Arc<UsageForm>,
    headers: &HeaderMap,
    upload: &Upload,
) -> Result<Option<String>, ProxyError> {
    let Some(coding) = Coding::of(headers) else { return Ok(None) };
    if media_type(headers).eq_ignore_ascii_case("multipart/form-data") {
        let mut reader = FormModel::new(&request_format.request);
        decode(upload, coding, |data| reader.feed(data)).await?;
        return Ok(reader.finish());
    }
    let mut reader = PromptReader::new(request_format);
    decode(upload, coding, |data| reader.feed(data)).await?;
    Ok(reader.finish().model)
}

/// Passes the decoded body to `consume`. Decoding stops at corrupt data, which is for the vendor to reject,
/// and once a compressed body has expanded beyond `DECODED_BYTES_MAX`.
async fn decode(upload: &Upload, coding: Coding, mut consume: impl FnMut(&[u8])) -> Result<(), ProxyError> {
    let mut decoder = coding.decoder();
    let mut decoded_bytes = 0;
    let mut is_stopped = false;
    let mut consume_bounded = |plain: &[u8]| {
        decoded_bytes += plain.len();
        consume(plain);
        let is_too_large = coding == Coding::Gzip && decoded_bytes > DECODED_BYTES_MAX;
        if is_too_large { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    };
    upload
        .scan(|data| {
            if !is_stopped {
                is_stopped = decoder.feed(data, &mut consume_bounded).is_err();
            }
        })
        .await
}
