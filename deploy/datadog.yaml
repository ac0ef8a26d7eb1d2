# Lets Datadog's agent read Tollgate's metrics. Copy this to conf.d/openmetrics.d/conf.yaml, and add an instance for each node.
instances:
  - openmetrics_endpoint: https://node1.example:7602/metrics
    tls_ca_cert: /etc/tollgate/ca.pem
    headers: {Authorization: Bearer SECRET}  # A token with `reading` on `**`.
    namespace: tollgate
    raw_metric_prefix: tollgate_
    metrics: [limit_.+, grants, consumer_grants, denials, vendor_calls, vendor_wait_.+, given_up_.+, dead_letters, batch_records, waiting, queue_.+, stopped, pace_ratio, refused_calls_.+, is_leader, ready]
