//! The result of a release.

use std::time::Duration;

use tollgate_proto::v1;

use crate::{duration::from_wire, feedback::Understood};

/// The result of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Released {
    /// How long the permit was held, from grant to release, by the server's clock. 0 if an earlier try of
    /// this release had already ended the permit.
    pub held_for: Duration,
    /// How the cluster interpreted the vendor's response. `None` if you reported no response.
    ///
    /// It is also `None` if the client had to retry the release and an earlier try had succeeded. To get the
    /// interpretation then, send a [report](crate::Client::report) with the permit's id.
    pub understood: Option<Understood>,
    /// The permit had already ended, probably through an earlier try of this release whose response from the
    /// cluster was lost.
    pub(crate) ended_before: bool,
}

impl From<v1::ReleasePermitResponse> for Released {
    fn from(response: v1::ReleasePermitResponse) -> Released {
        Released {
            held_for: response.held_for.map(from_wire).unwrap_or_default(),
            understood: response.understood.map(Understood::from),
            ended_before: false,
        }
    }
}
