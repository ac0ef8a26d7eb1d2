//! Writes the Rust types of the `.proto` files into the directory that its argument names. `just proto` runs
//! it.
//!
//! The result is committed as `proto/src/generated`, so that users need not build a protobuf compiler. CI
//! checks that it is current.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message;

const PROTO_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto");

const PUBLIC: [&str; 9] = [
    "tollgate/v1/permit.proto",
    "tollgate/v1/resource.proto",
    "tollgate/v1/plan.proto",
    "tollgate/v1/history.proto",
    "tollgate/v1/overview.proto",
    "tollgate/v1/cluster.proto",
    "tollgate/v1/token.proto",
    "tollgate/v1/backup.proto",
    "tollgate/v1/cache.proto",
];
const PRIVATE: [&str; 1] = ["tollgate/peer/v1/peer.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(env::args_os().nth(1).ok_or("usage: protogen DIRECTORY")?);
    fs::create_dir_all(&out_dir)?;

    // Reflection shows the public API alone.
    let public_files = protox::compile(PUBLIC, [PROTO_DIR])?;
    fs::write(out_dir.join("public_descriptor.bin"), public_files.encode_to_vec())?;

    let all_files = protox::compile(PUBLIC.iter().chain(&PRIVATE), [PROTO_DIR])?;
    tonic_prost_build::configure()
        .out_dir(out_dir)
        .bytes(".tollgate.peer.v1")
        .btree_map(".tollgate.v1")
        // Rare, and large beside the other answers.
        .boxed(".tollgate.v1.DeniedPermit.circuit")
        .boxed(".tollgate.v1.DeniedPermit.pace")
        .boxed(".tollgate.v1.DeniedPermit.calls")
        .codec_path("crate::codec::SmallBuffers")
        .compile_fds(all_files)?;
    Ok(())
}
