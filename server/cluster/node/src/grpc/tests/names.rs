//! Tests how the API handles names with typos, surrounding spaces or invisible characters.

use tonic::Code;

use super::*;

const MAILBOXES: &str = r#"
[[resource]]
name = "mail/acme"
keys = ["blue "]

[[resource.limit]]
name = "mailbox"
kind = "sliding_window"
amount = 1
period = "1m"
scope = "subject"
operations = ["send"]
"#;

async fn node_with_mailboxes() -> TestNode {
    let node = TestNode::leader(real_limiter()).await;
    let resource = Presets::embedded().read_resources(MAILBOXES).unwrap().remove(0);
    let request = v1::CreateResourceRequest { resource: Some(resource) };
    let created = node.resources().create_resource(request).await.unwrap().into_inner();
    assert_eq!(created.keys, ["blue"]);
    node
}

#[tokio::test]
async fn invisible_characters_and_outer_spaces_in_names_are_ignored() {
    let node = node_with_mailboxes().await;
    let is_granted = async |resource: &str, operation: &str, subject: &str, key: &str| {
        let request = v1::AcquirePermitRequest {
            resource: resource.into(),
            operation: operation.into(),
            subject: subject.into(),
            key: key.into(),
            ..Default::default()
        };
        let decision = node.permits().acquire_permit(request).await.unwrap().into_inner().decision;
        matches!(decision, Some(Decision::Granted(_)))
    };

    // Use up Ann's one call a minute. A denial below then proves that another spelling was recognised as the
    // same subject.
    assert!(is_granted("mail/acme", "send", "ann@acme.example", "").await);
    for subject in
        ["ann@acme.example ", "\tann@acme.example", "ann@\u{200b}acme.example", "\u{a0}ann@acme.example\n"]
    {
        assert!(!is_granted("mail/acme", "send", subject, "").await, "{subject:?} was not recognised as Ann");
    }
    assert!(!is_granted(" mail/acme\n", "send ", "ann@acme.example", " blue").await);
    assert!(is_granted("mail/acme", "send", "bob@acme.example", "blue\u{feff}").await);
}

#[tokio::test]
async fn the_error_for_a_misspelt_resource_suggests_a_similar_name() {
    let node = node_with_mailboxes().await;
    let assert_suggestion = |answer: Result<(), tonic::Status>, is_suggested: bool| {
        let status = answer.unwrap_err();
        assert_eq!(status.code(), Code::NotFound);
        assert_eq!(status.message().contains("; did you mean `mail/acme`?"), is_suggested, "{status:?}");
    };
    for (name, is_suggested) in
        [("mail/amce", true), ("mial/acme", true), ("mail/zebra", false), ("other/acme", false)]
    {
        let acquire = v1::AcquirePermitRequest { resource: name.into(), ..Default::default() };
        assert_suggestion(node.permits().acquire_permit(acquire).await.map(drop), is_suggested);
        let other = v1::Alternative { resource: name.into(), ..Default::default() };
        let acquire = v1::AcquirePermitRequest {
            resource: "mail/acme".into(),
            alternatives: vec![other],
            ..Default::default()
        };
        assert_suggestion(node.permits().acquire_permit(acquire).await.map(drop), is_suggested);
        let feedback = Some(v1::VendorFeedback { status: 429, ..Default::default() });
        let report = v1::ReportFeedbackRequest { resource: name.into(), feedback, ..Default::default() };
        assert_suggestion(node.permits().report_feedback(report).await.map(drop), is_suggested);
        let get = v1::GetResourceRequest { name: name.into() };
        assert_suggestion(node.resources().get_resource(get).await.map(drop), is_suggested);
        let pause = v1::PauseResourceRequest { name: name.into(), ..Default::default() };
        assert_suggestion(node.resources().pause_resource(pause).await.map(drop), is_suggested);
    }
}
