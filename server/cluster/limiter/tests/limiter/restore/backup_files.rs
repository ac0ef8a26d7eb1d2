//! Tests how backup files are validated, and how they are uploaded in chunks.

use super::*;

#[test]
fn a_backup_from_a_recreated_cluster_is_not_mistaken_for_a_newer_backup_of_the_original() {
    let first_founding = || Some(Founding { at: wall_time(0), id: 1 });
    let second_founding = || Some(Founding { at: wall_time(50), id: 2 });

    // Take a backup and return its header. `founding` identifies the cluster, and is `None` in the backups of
    // older releases.
    let backup_header = |cluster: &Cluster, founding: Option<Founding>| {
        backup::check(&cluster.limiter.back_up(Source { founding, entry: 7, ..Source::default() })).unwrap()
    };
    let (mut old, _) = exhausted_cluster();
    let mut recreated = Cluster::created_at_second(50);
    let earlier = backup_header(&old, first_founding());
    let older_release_header = backup_header(&old, None);

    // Both backups date from second 0. By second 100, the recreated cluster has higher totals than they do,
    // so that only its age gives it away.
    old.at_second(100).acquire("slots").unwrap_err();
    for resource in ["a", "b", "c"] {
        recreated
            .at_second(100)
            .apply(Resource::new(resource_name(resource), vec![sliding_window("calls", 9, 1)]))
            .unwrap();
        recreated.at_second(100).acquire(resource).unwrap();
    }

    // If the earlier backup has a founding, a later backup continues it only if it has the same founding.
    assert!(backup_header(&old, first_founding()).continues(&earlier));
    assert!(!backup_header(&old, second_founding()).continues(&earlier));
    assert!(!backup_header(&old, None).continues(&earlier));

    // Otherwise the later backup's cluster must have existed at second 0. A founding at second 50 rules that
    // out, even with the totals and the cluster time of the old cluster.
    assert!(backup_header(&old, first_founding()).continues(&older_release_header));
    assert!(!backup_header(&recreated, second_founding()).continues(&older_release_header));
    assert!(!backup_header(&old, second_founding()).continues(&older_release_header));

    // If neither backup has a founding, cluster time gives the age. It is less than the 100 s between the
    // backups.
    assert!(!backup_header(&recreated, None).continues(&older_release_header));
}

#[test]
fn restoring_a_backup_in_chunks_gives_the_same_state_as_restoring_it_whole() {
    let file = backup_of_old_cluster();
    let mut whole = Cluster::created_at_second(90);
    let done = Ok(CommandOutcome::Restoring(Some(Box::new(whole.at_second(100).restore(&file, WITH_PAUSE)))));
    for size in [12, 13, 50, file.len() - 1] {
        let mut new = Cluster::created_at_second(90);
        for (offset, bytes) in (0..).step_by(size).zip(file.chunks(size)) {
            assert_eq!(new.limiter.view().totals().resources, 0);
            let is_last = offset + bytes.len() == file.len();
            // Send each chunk twice, as a retry would, and continue from a snapshot each time.
            for _ in 0..2 {
                let expected = if is_last { done.clone() } else { Ok(CommandOutcome::Restoring(None)) };
                assert_eq!(new.at_second(100).send_chunk(RestoreId(1), offset, bytes), expected);
                let decoded = Limiter::decode(&new.limiter.encode()).unwrap();
                assert_eq!(decoded, new.limiter);
                new.limiter = decoded;
            }
        }
        assert_eq!(new.back_up(), whole.back_up());
    }
}

#[test]
fn a_restore_is_refused_with_an_error_that_names_the_unmet_precondition() {
    let file = backup_of_old_cluster();
    let mut new = Cluster::created_at_second(-10);

    // The backup is newer than the cluster's clock.
    assert_eq!(new.at_second(-1).send_chunk(RestoreId(1), 0, &file), restore_error(Unusable::Future));
    new.at_second(0).send_chunk(RestoreId(1), 0, &file[..20]).unwrap();

    // Skip a byte between two chunks.
    assert_eq!(
        new.at_second(0).send_chunk(RestoreId(1), 21, &file[21..]),
        restore_error(RestoreError::Interrupted)
    );

    // Start restore 2, which interrupts restore 1.
    new.at_second(0).send_chunk(RestoreId(2), 0, &file[..20]).unwrap();
    assert_eq!(
        new.at_second(0).send_chunk(RestoreId(1), 20, &file[20..]),
        restore_error(RestoreError::Interrupted)
    );

    // A cluster that has a resource can neither continue nor start a restore.
    new.define("own", one_call_per_1000s());
    assert_eq!(
        new.at_second(0).send_chunk(RestoreId(2), 20, &file[20..]),
        restore_error(RestoreError::NotEmpty(1))
    );
    assert_eq!(new.at_second(0).send_chunk(RestoreId(3), 0, &file), restore_error(RestoreError::NotEmpty(1)));
    assert_eq!(new.limiter.view().totals().resources, 1);
}

#[test]
fn a_backup_file_is_refused_wherever_it_is_damaged_or_cut_off() {
    let file = backup_of_old_cluster();
    assert_eq!(
        backup::check(&file).map(|backup_header| (backup_header.entry, backup_header.resources)),
        Ok((7, 2))
    );
    for position in 0..file.len() {
        let mut flipped = file.clone();
        flipped[position] ^= 1 << (position % 8);
        for damaged in [&flipped, &file[..position]] {
            assert!(backup::check(damaged).is_err(), "byte {position}");
            let mut new = Cluster::created_at_second(90);
            let answer = new.at_second(100).send_chunk(RestoreId(1), 0, damaged);
            assert!(!matches!(answer, Ok(CommandOutcome::Restoring(Some(_)))), "byte {position}");
            assert_eq!(new.limiter.view().totals().resources, 0);
        }
    }

    // A trailing byte and an unknown log version are refused too.
    assert!(backup::check(&[&file[..], &[0]].concat()).is_err());
    let newer = LogVersion(LogVersion::LATEST.0 + 1);
    assert_eq!(
        backup::check(&Limiter::new(newer).back_up(Source::default())),
        Err(Unusable::LogVersionTooNew(newer))
    );
}
