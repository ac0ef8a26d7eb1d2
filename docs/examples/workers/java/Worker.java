import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.ByteString;
import com.google.protobuf.Duration;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import tollgate.v1.*;
import tollgate.v1.PermitServiceGrpc.PermitServiceBlockingStub;

/**
 * Calls a vendor under a permit, with generated stubs. The steps are those of docs/guides/other-languages.md.
 *
 * <p>Usage: Worker RESOURCE URL [OPERATION]. TOLLGATE_NODES lists the nodes, and VENDOR_TOKEN is sent to the vendor.
 */
public class Worker {
  static final String NODES = System.getenv().getOrDefault("TOLLGATE_NODES", "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620");
  static final Set<Code> RETRYABLE = Set.of(Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED);
  static final long MAX_WAIT_NS = SECONDS.toNanos(30);
  static final long ATTEMPT_NS = SECONDS.toNanos(3);
  static final long PAUSE_NS = SECONDS.toNanos(1) / 2;
  static final long RETRY_FOR_NS = SECONDS.toNanos(60);

  record Grant(GrantedPermit permit, long grantedAt) {}

  final HttpClient vendor = HttpClient.newHttpClient();
  final List<ManagedChannel> nodes = Arrays.stream(NODES.split(","))
      .map(node -> Grpc.newChannelBuilder(node, InsecureChannelCredentials.create())
          .keepAliveTime(10, SECONDS).keepAliveTimeout(5, SECONDS).keepAliveWithoutCalls(true).build())
      .toList();
  volatile int current;

  public static void main(String[] args) throws Exception {
    var request = HttpRequest.newBuilder(URI.create(args[1])).timeout(java.time.Duration.ofSeconds(300))
        .header("authorization", "Bearer " + Objects.requireNonNull(System.getenv("VENDOR_TOKEN"), "VENDOR_TOKEN")).build();
    var labels = AcquirePermitRequest.newBuilder().setResource(args[0]).setOperation(args.length > 2 ? args[2] : "").build();
    System.out.println(new Worker().call(labels, request).statusCode());
  }

  /** Returns the vendor's response to one request. The labels are the resource, and any of operation, endpoint, consumer and subject. */
  HttpResponse<byte[]> call(AcquirePermitRequest labels, HttpRequest request) throws Exception {
    var grant = acquire(labels, request);
    if (labels.getOperation().isEmpty() && labels.getEndpoint().isEmpty()) {
      labels = labels.toBuilder().setEndpoint(endpoint(request)).build(); // Only for ReportFeedback, which has no path.
    }
    var call = vendor.sendAsync(request, HttpResponse.BodyHandlers.ofByteArray());
    var report = ReleasePermitRequest.newBuilder().setOutcome(Outcome.OUTCOME_UNKNOWN);
    try {
      if (grant.permit.hasLease()) renewDuring(call, grant);
      var response = call.get();
      report.clearOutcome().setFeedback(feedback(response));
      return response;
    } catch (ExecutionException error) {
      boolean unreached = error.getCause() instanceof ConnectException || error.getCause() instanceof HttpConnectTimeoutException;
      report.setOutcome(unreached ? Outcome.OUTCOME_SERVER_ERROR : Outcome.OUTCOME_TIMEOUT);
      throw error;
    } finally {
      call.cancel(true); // The call must stop before its slot is free.
      boolean unanswered = report.getOutcome() == Outcome.OUTCOME_TIMEOUT || report.getOutcome() == Outcome.OUTCOME_UNKNOWN;
      if (grant.permit.hasLease() && unanswered) abandon(labels, grant.permit, report);
      else release(labels, grant.permit, report);
    }
  }

  /** Steps 1 and 2: returns a permit that can still be used. */
  Grant acquire(AcquirePermitRequest labels, HttpRequest request) throws InterruptedException {
    var uri = request.uri();
    var path = uri.getRawPath() + (uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery());
    while (true) {
      var ask = labels.toBuilder().setRequestId(UUID.randomUUID().toString())
          .setMaxWait(duration(MAX_WAIT_NS)).setMethod(request.method()).setPath(path.startsWith("/") ? path : "/" + path);
      long sentAt = System.nanoTime();
      var answer = retry(MAX_WAIT_NS, sentAt + RETRY_FOR_NS, node -> {
        ask.setAttempt(ask.getAttempt() + 1);
        if (ask.getAttempt() > 1) ask.setWaitedFor(duration(System.nanoTime() - sentAt));
        return node.acquirePermit(ask.build());
      });
      if (answer.hasDenied()) throw new IllegalStateException("no permit: " + answer.getDenied());
      var permit = answer.getGranted();
      long grantedAt = sentAt + nanos(permit.getWaited());
      long age = System.nanoTime() - grantedAt;
      boolean late = permit.hasUseWithin() && age >= nanos(permit.getUseWithin());
      boolean expired = permit.hasLease() && age >= nanos(permit.getLease());
      if (!late && !expired) return new Grant(permit, grantedAt);
      release(labels, permit, ReleasePermitRequest.newBuilder().setOutcome(Outcome.OUTCOME_NOT_SENT));
    }
  }

  /** Step 3: returns when the call has ended, and throws if the lease is lost first. */
  void renewDuring(CompletableFuture<?> call, Grant grant) throws InterruptedException, ExecutionException {
    var renewal = RenewPermitRequest.newBuilder().setPermitId(grant.permit.getPermitId()).build();
    long leasedAt = grant.grantedAt;
    long lease = nanos(grant.permit.getLease());
    while (!endsBy(call, leasedAt + lease / 3)) {
      long sentAt = System.nanoTime();
      try {
        lease = nanos(retry(0, leasedAt + lease, node -> node.renewPermit(renewal)).getLease());
        leasedAt = sentAt;
      } catch (StatusRuntimeException error) {
        if (!call.isDone()) throw new IllegalStateException("the lease is lost", error);
      }
    }
  }

  /** Step 4. A failure must not hide the vendor's response, and the permit expires anyway. */
  void release(AcquirePermitRequest labels, GrantedPermit permit, ReleasePermitRequest.Builder report) throws InterruptedException {
    var release = report.setPermitId(permit.getPermitId()).build();
    try {
      retry(0, System.nanoTime() + RETRY_FOR_NS, node -> node.releasePermit(release));
    } catch (StatusRuntimeException error) {
      if (error.getStatus().getCode() == Code.FAILED_PRECONDITION) report(labels, permit, report); // PERMIT_ENDED, as after a slow call.
      else System.err.println("could not release the permit: " + error);
    }
  }

  /** Step 4 if the vendor may still be working: the cluster keeps the slot, or else the lease must run out. */
  void abandon(AcquirePermitRequest labels, GrantedPermit permit, ReleasePermitRequest.Builder report) throws InterruptedException {
    if (permit.getRules() >= 5) release(labels, permit, report.setUnanswered(true));
    else report(labels, permit, report);
  }

  /** Step 5: reports a result without a release. It repeats the labels, which the cluster may have forgotten. */
  void report(AcquirePermitRequest labels, GrantedPermit permit, ReleasePermitRequest.Builder result) throws InterruptedException {
    var report = ReportFeedbackRequest.newBuilder().setResource(permit.getResource()).setPermitId(permit.getPermitId())
        .setKey(permit.getKey()).setOutcome(result.getOutcome()).setOperation(labels.getOperation())
        .setEndpoint(labels.getEndpoint()).setConsumer(labels.getConsumer()).setSubject(labels.getSubject());
    if (result.hasFeedback()) report.setFeedback(result.getFeedback());
    try {
      retry(0, System.nanoTime() + RETRY_FOR_NS, node -> node.reportFeedback(report.build()));
    } catch (StatusRuntimeException error) {
      System.err.println("could not report the outcome: " + error);
    }
  }

  /** Tries one node after another until the deadline. The next request starts at the node that answered. */
  <T> T retry(long maxWait, long deadline, Function<PermitServiceBlockingStub, T> attempt) throws InterruptedException {
    while (true) {
      int node = current;
      long timeout = maxWait + Math.min(ATTEMPT_NS, deadline - System.nanoTime());
      try {
        return attempt.apply(PermitServiceGrpc.newBlockingStub(nodes.get(node)).withDeadlineAfter(timeout, NANOSECONDS));
      } catch (StatusRuntimeException error) {
        if (!RETRYABLE.contains(error.getStatus().getCode())) throw error;
        // The pause between connection attempts grows to 120 s, and grpc-java has no option that limits it.
        nodes.get(node).resetConnectBackoff();
        current = (node + 1) % nodes.size();
        if (deadline - System.nanoTime() <= PAUSE_NS) throw error;
      }
      NANOSECONDS.sleep(PAUSE_NS);
    }
  }

  static boolean endsBy(Future<?> call, long deadline) throws InterruptedException, ExecutionException {
    try {
      call.get(deadline - System.nanoTime(), NANOSECONDS);
      return true;
    } catch (TimeoutException stillRunning) {
      return false;
    }
  }

  /** Names a call much as the node does, such as "GET /v3/contacts/*": without ids or secrets, and within 200 bytes. */
  static String endpoint(HttpRequest request) {
    var names = Arrays.stream(request.uri().getRawPath().split("/")).filter(segment -> !segment.isEmpty()).limit(7)
        .map(segment -> segment.matches("[A-Za-z_.$:-]{1,24}|v[0-9.]{1,4}") ? segment : "*");
    return request.method() + " /" + String.join("/", names.toList());
  }

  static VendorFeedback feedback(HttpResponse<byte[]> response) {
    var feedback = VendorFeedback.newBuilder().setStatus(response.statusCode());
    response.headers().map().forEach((name, values) -> {
      if (!name.equalsIgnoreCase("set-cookie") && !name.startsWith(":")) feedback.putHeaders(name, String.join(", ", values));
    });
    if (response.statusCode() >= 400 && response.body().length <= 8192) feedback.setBody(ByteString.copyFrom(response.body()));
    return feedback.build();
  }

  static long nanos(Duration duration) {
    return SECONDS.toNanos(duration.getSeconds()) + duration.getNanos();
  }

  static Duration duration(long nanos) {
    return Duration.newBuilder().setSeconds(nanos / 1_000_000_000).setNanos((int) (nanos % 1_000_000_000)).build();
  }
}
