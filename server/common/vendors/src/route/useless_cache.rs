//! Finds routes whose `cache` or `skip_repeats` can have no effect, by trying examples of the calls that they
//! match.
//!
//! Only the first matching route applies to a call, so an earlier route can shadow a later route. Throughout
//! this file, `preset` holds the routes of the vendor's preset, which supply the settings that the user's
//! route leaves out.

use http::Method;

use super::{Route, Routes};

/// The methods to which `skip_repeats` applies. That setting skips a write that equals the last write to the
/// same record.
const SKIPPABLE_METHODS: [Method; 2] = [Method::PUT, Method::PATCH];

impl Routes {
    /// The line of each route whose `cache` or `cache_misses` can have no effect, and why.
    pub fn useless_caches(&self, preset: &Routes) -> Vec<(usize, &'static str)> {
        self.iter().filter_map(|route| Some((route.line, self.why_useless(route, preset)?))).collect()
    }

    /// The line of each route whose `skip_repeats` can have no effect: neither the route nor the preset has a
    /// PUT or PATCH with a `record`, or an earlier route gets its calls.
    pub fn useless_skips(&self, preset: &Routes) -> Vec<usize> {
        let mut lines = Vec::new();
        for route in self.iter() {
            let skips_repeats = route.settings.skip_repeats.is_some_and(|time| !time.is_zero());
            if skips_repeats && (!route.writes_known_records(preset) || self.shadows_all_writes_of(route)) {
                lines.push(route.line);
            }
        }
        lines
    }

    /// Whether earlier routes shadow `route` for every example of a PUT or PATCH that it matches.
    fn shadows_all_writes_of(&self, route: &Route) -> bool {
        let mut methods = SKIPPABLE_METHODS.iter().filter(|method| route.allows(method));
        methods.all(|method| route.paths.iter().all(|path| self.is_shadowed(route, method, &path.example())))
    }

    /// Whether a route before `route` always matches this call.
    fn is_shadowed(&self, route: &Route, method: &Method, path: &str) -> bool {
        let mut earlier = self.iter().take_while(|other| other.line < route.line);
        earlier.any(|other| other.only_if.is_none() && other.allows(method) && other.matches_path(path))
    }

    /// Explains why the route's cache settings have no effect. Returns `None` if they work, or if the route
    /// has none.
    fn why_useless(&self, route: &Route, preset: &Routes) -> Option<&'static str> {
        if route.settings.cache.is_none_or(|time| time.is_zero()) {
            return route.settings.cache_misses.map(|_| "`cache_misses` needs `cache`");
        }
        // Collect example paths that the route matches. Include the preset's paths, because a broad pattern
        // such as `/**` may cover a POST that only the preset marks as a read.
        let patterns = route.paths.iter().chain(preset.iter().flat_map(|preset_route| &preset_route.paths));
        let examples: Vec<_> =
            patterns.map(|pattern| pattern.example()).filter(|path| route.matches_path(path)).collect();
        // A route without methods matches all. Try the two that are used for reads.
        let methods =
            if route.methods.is_empty() { &[Method::GET, Method::POST][..] } else { &route.methods };

        // Keep the examples that only read, because writes are never cached.
        let mut reads = Vec::new();
        for method in methods.iter().filter(|method| **method != Method::HEAD) {
            for path in &examples {
                let own = super::Match { settings: route.settings.clone(), ..Default::default() };
                let no_query = "";
                let effective = own.with_defaults_from(preset.find(method, path, no_query));
                if effective.settings.only_reads(method) {
                    reads.push((method, path));
                }
            }
        }

        if reads.is_empty() {
            return Some("its calls count as writes; if they only read, add `read_only = true`");
        }
        if reads.iter().all(|(method, path)| self.is_shadowed(route, method, path)) {
            return Some("an earlier route matches its calls, and only the first route counts");
        }
        None
    }
}

impl Route {
    /// Whether this route or a route of the preset has a `record` for a PUT or PATCH that this route allows.
    fn writes_known_records(&self, preset: &Routes) -> bool {
        for other in [self].into_iter().chain(preset.iter()) {
            let shares_method =
                SKIPPABLE_METHODS.iter().any(|method| self.allows(method) && other.allows(method));
            if shares_method && !other.records.is_empty() {
                return true;
            }
        }
        false
    }

    fn matches_path(&self, path: &str) -> bool {
        self.paths.iter().any(|pattern| pattern.captures(&super::path::segments(path)).is_some())
    }
}
