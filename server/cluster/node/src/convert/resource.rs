//! Parses the names of resources, and requests to list them.

use tollgate_definitions::{
    message::{Fields, Invalid},
    text::visible,
};
use tollgate_limiter::ResourceName;
use tollgate_proto::v1;
use tollgate_replica::call::Query;

/// The page size of a request that states none.
pub(crate) const PAGE_SIZE: u32 = 100;
pub(crate) const PAGE_SIZE_MAX: u32 = 1_000;

/// Parses and validates a resource name.
pub fn name(text: &str) -> Result<ResourceName, Invalid> {
    ResourceName::or_template(&visible(text)).map_err(|problem| Invalid::field("name", problem))
}

/// Parses a `ListResources` request. The page token is the last resource name of the previous page.
pub fn page(request: &v1::ListResourcesRequest) -> Result<Query, Invalid> {
    let mut fields = Fields::default();
    let page_size = fields.within("page_size", request.page_size.into(), 0..=PAGE_SIZE_MAX.into());
    let after = match request.page_token.as_str() {
        "" => None,
        token => {
            let name = ResourceName::or_template(token);
            if name.is_err() {
                fields.reject("page_token", "must be the next_page_token of an earlier answer");
            }
            name.ok()
        }
    };
    if request.prefix.chars().count() > ResourceName::MAX_BYTES {
        let problem = format_args!("must be at most {} characters, as names are", ResourceName::MAX_BYTES);
        fields.reject("prefix", problem);
    }
    let max = if page_size == 0 { PAGE_SIZE } else { request.page_size };
    fields.finish(Some(Query::Resources {
        after,
        prefix: request.prefix.clone(),
        max,
        // An empty `within` means all resources. The leader narrows it to those that the caller's token may
        // read.
        within: vec![],
        with_instances: request.include_instances,
    }))
}
