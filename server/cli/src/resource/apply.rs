//! `tollgate resource apply`: makes the cluster's resources as a file defines them. It is idempotent: resources that are as
//! defined are left alone, so that it can be run again at any time, such as after a failure in the middle.

use std::{
    path::{Path, PathBuf},
    slice,
};

use serde_json::{Value, json};
use tollgate_client::{Client, Error, v1::Resource};
use tollgate_definitions::{
    file::{self, FaultyFile},
    message::{self, definition},
    text,
};
use tollgate_limiter::StoredResource;
use tollgate_vendors::preset::Presets;

use super::{
    super::{Failure, Output, failure::Code, input, preset::OwnPresets},
    diff,
    remarks::{on_renames, remarks},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file (TOML) that defines the resources; `-` reads standard input.
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,

    /// Show what would change, without changing anything.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    own: OwnPresets,
}

/// What is to be done with one resource.
#[derive(Debug)]
pub enum ResourcePlan {
    /// The cluster has no resource of that name.
    Create(Resource),
    /// It is defined otherwise.
    Update {
        /// As it is.
        from: Box<Resource>,
        /// As it shall be.
        to: Resource,
    },
    /// It is as it shall be.
    Leave(Resource),
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<(), Failure> {
    let wanted = read(&args.file, &args.own.presets()?)?;
    let mut plans = Vec::with_capacity(wanted.len());
    for resource in wanted {
        plans.push(ResourcePlan::make(client, resource).await?);
    }
    check(&plans)?;
    if !args.dry_run {
        for plan in &plans {
            plan.carry_out(client).await.map_err(|error| {
                Failure::from(error).about(&plan.resource().name).advise(
                    "Fix this and run the command again. Changes that were already applied stay in place.",
                )
            })?;
        }
    }
    for remark in plans.iter().flat_map(ResourcePlan::remarks) {
        eprintln!("note: {remark}");
    }
    output.print(
        || plans.iter().map(|plan| plan.text(args.dry_run)).collect::<Vec<_>>().join("\n"),
        || json!({ "dry_run": args.dry_run, "resources": plans.iter().map(ResourcePlan::json).collect::<Vec<_>>() }),
    )
}

/// Checks all changes first: if the cluster would refuse one of them, none is made, and a dry run reports it.
fn check(plans: &[ResourcePlan]) -> Result<(), Failure> {
    let refused: Vec<_> = plans.iter().flat_map(ResourcePlan::refusals).collect();
    if refused.is_empty() {
        return Ok(());
    }
    Err(Failure::with(Code::Usage, refused.join("\n  ")).advise("Nothing was changed."))
}

fn read(path: &Path, presets: &Presets) -> Result<Vec<Resource>, Failure> {
    let text = text::decode(input::read(path)?).map_err(|fault| FaultyFile(vec![fault]));
    text.and_then(|text| parse_resources(&text, presets)).map_err(|faulty| {
        Failure::with(Code::Usage, format!("{}: {faulty}", path.display())).advise("Nothing was changed.")
    })
}

/// Reads and checks a whole file, so that a fault in the last resource does not leave the first ones changed. Defaults
/// are spelt out, so that the resources can be compared with those of a cluster.
pub fn parse_resources(text: &str, presets: &Presets) -> Result<Vec<Resource>, FaultyFile> {
    Ok(presets.read_resources(text)?.into_iter().map(normalise).collect())
}

/// The definition with all its defaults spelt out. One that this program does not understand, because a newer server
/// sent it, stays as it came.
fn normalise(resource: Resource) -> Resource {
    let generation = resource.generation;
    match definition(resource.clone()) {
        Ok(resource) => message::resource(StoredResource::new(resource, generation)),
        Err(_) => resource,
    }
}

impl ResourcePlan {
    /// Compares what is wanted (normalised) with what there is.
    pub async fn make(client: &Client, wanted: Resource) -> Result<ResourcePlan, Error> {
        let current = match client.resources().get(&wanted.name).await {
            Ok(current) => current,
            Err(Error::NotFound { .. }) => return Ok(ResourcePlan::Create(wanted)),
            Err(error) => return Err(error),
        };
        let wanted = Resource { generation: current.generation, ..wanted };
        let from = normalise(current);
        Ok(if from == wanted {
            ResourcePlan::Leave(wanted)
        } else {
            ResourcePlan::Update { from: Box::new(from), to: wanted }
        })
    }

    /// Makes the change, unless another client has changed the resource since it was read.
    pub async fn carry_out(&self, client: &Client) -> Result<(), Error> {
        match self {
            ResourcePlan::Create(resource) => client.resources().create(resource.clone()).await.map(drop),
            ResourcePlan::Update { to, .. } => client.resources().update(to.clone()).await.map(drop),
            ResourcePlan::Leave(_) => Ok(()),
        }
    }

    /// Makes the change if it creates a resource.
    pub async fn create(&self, client: &Client) -> Result<(), Error> {
        match self {
            ResourcePlan::Create(_) => self.carry_out(client).await,
            ResourcePlan::Update { .. } | ResourcePlan::Leave(_) => Ok(()),
        }
    }

    /// Why the cluster would refuse the change. A definition that this program does not know how to check, the cluster checks.
    fn refusals(&self) -> Vec<String> {
        let ResourcePlan::Update { from, to } = self else { return Vec::new() };
        let (Ok(from), Ok(changed)) = (definition(Resource::clone(from)), definition(to.clone())) else {
            return Vec::new();
        };
        let violations = from.check_change(&changed).err().unwrap_or_default();
        violations.iter().map(|violation| format!("{} {violation}", to.name)).collect()
    }

    fn remarks(&self) -> Vec<String> {
        let mut remarks = remarks(self.resource());
        if let ResourcePlan::Update { from, to } = self {
            remarks.extend(on_renames(from, to));
        }
        remarks
    }

    fn resource(&self) -> &Resource {
        match self {
            ResourcePlan::Create(resource)
            | ResourcePlan::Leave(resource)
            | ResourcePlan::Update { to: resource, .. } => resource,
        }
    }

    /// The changes as a diff: removed lines (`-`), added ones (`+`) and unchanged ones (two spaces).
    fn changes(&self) -> Vec<String> {
        match self {
            ResourcePlan::Create(resource) => diff::lines("", &toml(resource)),
            ResourcePlan::Update { from, to } => diff::lines(&toml(from), &toml(to)),
            ResourcePlan::Leave(_) => Vec::new(),
        }
    }

    fn text(&self, dry_run: bool) -> String {
        let verb = match (self, dry_run) {
            (ResourcePlan::Create(_), true) => "would create",
            (ResourcePlan::Create(_), false) => "created",
            (ResourcePlan::Update { .. }, true) => "would update",
            (ResourcePlan::Update { .. }, false) => "updated",
            (ResourcePlan::Leave(_), _) => "unchanged",
        };
        let mut lines = vec![format!("{verb} {}", self.resource().name)];
        // A new resource in full is in the file already.
        if dry_run || matches!(self, ResourcePlan::Update { .. }) {
            lines.extend(self.changes().into_iter().map(|line| format!("  {line}")));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let change = match self {
            ResourcePlan::Create(_) => "create",
            ResourcePlan::Update { .. } => "update",
            ResourcePlan::Leave(_) => "unchanged",
        };
        json!({ "name": self.resource().name, "change": change, "diff": self.changes() })
    }
}

fn toml(resource: &Resource) -> String {
    file::write(slice::from_ref(resource))
}
