//! Finds the upstream to which a line's calls are sent.

use std::sync::Arc;

use tollgate_proxy::{
    Upstreams,
    toolkit::{Definition, Instances},
};
use tollgate_store::LineLabels;

pub trait LineUpstreams {
    /// The upstream of a line. It must have the line's path and resource, or the calls could reach another vendor.
    fn of_line(&self, line: &LineLabels) -> Option<&Arc<Instances>>;

    /// The last known definition of a line's resource, or else of its template.
    fn definition_of(&self, line: &LineLabels) -> Option<Arc<Definition>> {
        let instances = self.of_line(line)?;
        let own = instances.find(&line.resource).and_then(|instance| instance.definition.cached());
        own.or_else(|| instances.upstream.definition.cached())
    }
}

impl LineUpstreams for Upstreams {
    fn of_line(&self, line: &LineLabels) -> Option<&Arc<Instances>> {
        self.serving(&line.upstream, &line.resource)
    }
}
