package tollgate

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestAPermitIsHeldUntilItIsReleased(t *testing.T) {
	node, client := startNode(t)
	permit, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme", Operation: "search", Priority: High})
	if err != nil || !permit.Usable() || permit.Resource != "hubspot/acme" || node.heldPermits() != 1 {
		t.Fatal(permit, err)
	}
	if err := errors.Join(permit.Release(), permit.Release()); err != nil || node.heldPermits() != 0 || permit.Usable() {
		t.Fatal(err)
	}
}

func TestARepeatedRequestGetsItsPermitAndCanReleaseIt(t *testing.T) {
	node, client := startNode(t)
	request := Request{Resource: "hubspot/acme", RequestID: "9f3c"}
	lost, _ := client.Acquire(t.Context(), request)
	permit, err := node.newClient(t).Acquire(t.Context(), request)
	if err != nil || permit.ID != lost.ID || permit.Release() != nil || node.heldPermits() != 0 {
		t.Fatal(permit, err, node.heldPermits())
	}
}

func TestAReplayedPermitThatTheCallerNeverGetsIsNotReleased(t *testing.T) {
	node, client := startNode(t)
	node.replaysLate = true
	request := Request{Resource: "hubspot/acme", RequestID: "job-42"}
	busy, _ := client.Acquire(t.Context(), request)
	second := node.newClient(t)
	permit, err := second.Acquire(t.Context(), request)
	if err != nil || permit.ID == busy.ID {
		t.Fatal(permit, err)
	}
	// The grant can also arrive after a cancellation, or after Close.
	replayed := &grantedPermit{PermitID: busy.ID, Lease: optional(time.Minute), Replayed: true}
	second.giveBackLater(&acquireMessage{isNamed: true}, replayed)
	second.Close()
	_, _ = newPermit(second, &request, replayed, time.Now())
	_ = second.Flush(t.Context())
	if released := node.asked("ReleasePermit"); len(released) != 1 || released[0]["permitId"] != permit.ID {
		t.Fatal(released)
	}
}

func TestACallDoesNotReuseAnotherClientsPermitWithTheSameRequestID(t *testing.T) {
	node, client := startNode(t)
	call := func(requestID string) string {
		id, _ := Do(t.Context(), client, Request{Resource: "hubspot/acme", RequestID: requestID}, func(_ context.Context, permit *Permit) (string, error) {
			return permit.ID, nil
		})
		_ = client.Flush(t.Context())
		return id
	}
	// A client's first failed request counts as a wrong HTTP version, so let one request succeed.
	node.faults["AcquirePermit"] = []string{"", "lose"}
	call("")
	if call("job-41"); node.heldPermits() != 0 {
		t.Fatal(node.asked("AcquirePermit"))
	}
	busy, _ := node.newClient(t).Acquire(t.Context(), Request{Resource: "hubspot/acme", RequestID: "job-42"})
	if id := call("job-42"); id == "" || id == busy.ID || node.heldPermits() != 1 {
		t.Fatal(id, node.asked("ReleasePermit"))
	}
	_ = busy.Release()
}

func TestARetryDoesNotRepeatTheCallersRequestID(t *testing.T) {
	t.Parallel()
	node, client := startNode(t)
	request := Request{Resource: "hubspot/acme", RequestID: "job-42", Idempotent: true, Tries: 2}
	_, _ = Do(t.Context(), client, request, func(context.Context, *Permit) (int, error) { return 0, io.EOF })
	if asked := node.asked("AcquirePermit"); len(asked) != 2 || asked[0]["requestId"] != "job-42" || asked[1]["requestId"] == "job-42" {
		t.Fatal(asked)
	}
}

func TestTheRequestIDOfARefundedPermitIsUsedAgain(t *testing.T) {
	node, client := startNode(t)
	node.holdUp = func(int) {
		node.mutex.Lock()
		defer node.mutex.Unlock()
		// Only the first permit comes too late.
		if node.useWithin = 0; node.decided == 0 {
			node.useWithin = time.Nanosecond
		}
	}
	if _, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme", RequestID: "9f3c"}); err != nil {
		t.Fatal(err)
	}
	if asked := node.asked("AcquirePermit"); len(asked) < 2 || asked[1]["requestId"] != "9f3c" {
		t.Fatal(asked)
	}
}

func TestADenialSaysWhenToRetry(t *testing.T) {
	node, client := startNode(t)
	node.slots = 0
	_, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme"})
	var denied *Denied
	if !errors.As(err, &denied) || denied.Reason != "LIMIT_EXHAUSTED" || denied.Limit != "slots" || denied.RetryAfter != 1500*time.Millisecond {
		t.Fatal(err)
	}
	if denied.WaitingAhead != 2 {
		t.Fatal(denied.WaitingAhead)
	}
}

func TestARequestIsRetriedWithTheSameIDIfItsResponseIsLost(t *testing.T) {
	node, client := startNode(t)
	node.faults["AcquirePermit"] = []string{"lose", "NO_LEADER"}
	node.faults["ReleasePermit"] = []string{"lose"}
	permit, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme", MaxWait: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	asked := node.asked("AcquirePermit")
	if len(asked) != 3 || asked[0]["requestId"] != asked[2]["requestId"] || asked[2]["attempt"] != 3.0 || asked[2]["waitedFor"] == nil {
		t.Fatal(asked)
	}
	// The repetition learns that the permit has ended, and takes that for its own work.
	if err := permit.Release(); err != nil || node.heldPermits() != 0 {
		t.Fatal(err)
	}
}

func TestALeaseIsRenewedUntilItIsLost(t *testing.T) {
	t.Parallel()
	node, client := startNode(t)
	node.lease = 3 * time.Second
	node.faults["RenewPermit"] = []string{"NO_LEADER"}
	permit, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme"})
	if err != nil {
		t.Fatal(err)
	}
	until(t, "it is renewed", func() bool { return len(node.asked("RenewPermit")) >= 4 })
	select {
	case <-permit.Lost():
		t.Fatal("lost")
	default:
	}
	node.mutex.Lock()
	clear(node.held)
	node.mutex.Unlock()
	<-permit.Lost()
	if permit.Usable() {
		t.Fatal("it can still be used")
	}
}

func TestCloseReleasesAllHeldPermits(t *testing.T) {
	node, client := startNode(t)
	for range 3 {
		if _, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme"}); err != nil {
			t.Fatal(err)
		}
	}
	client.Close()
	if held := node.heldPermits(); held != 0 {
		t.Fatal(held)
	}
}

func TestAnUnreachableClusterIsLoggedOnce(t *testing.T) {
	// Clients of other tests log, too, and would race with the reader of a buffer.
	logged, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer logged.Close()
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(logged, nil)))
	defer slog.SetDefault(before)
	client, err := New("127.0.0.1:9")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := client.Acquire(ctx, Request{Resource: "hubspot/acme", MaxWait: time.Hour}); err == nil {
		t.Fatal("there is no node")
	}
	written, _ := os.ReadFile(logged.Name())
	text := string(written)
	if strings.Count(text, "http://127.0.0.1:9:") != 1 {
		t.Fatal(text)
	}
	line, _, _ := strings.Cut(text, ` error="http://127.0.0.1:9:`)
	said := line[strings.LastIndex(line, "=")+1:]
	if left, err := time.ParseDuration(said); err != nil || left > firstAnswerWithin {
		t.Fatal("it promises to try for longer than it does:", text)
	}
}

func TestNewRejectsMalformedAddresses(t *testing.T) {
	for _, wrong := range []string{"", "host", "host:port", "ftp://host:1", "host:1/path", "user@host:1"} {
		if _, err := New(wrong); !hasReason(err, "INVALID_FIELD") {
			t.Error(wrong, err)
		}
	}
}

func TestRequestsGoToTheLeaderUntilItFails(t *testing.T) {
	known, err := newNodes(false, []string{"a:1", "b:2", "c:3"}, func(context.Context, string) bool { return false })
	if err != nil {
		t.Fatal(err)
	}
	known.answered("http://a:1", "c:3")
	leader := known.pick()
	known.failed(leader)
	known.learn("http://a:1", "c:3")
	if next := known.pick(); leader != "http://c:3" || next != "http://a:1" {
		t.Fatal(leader, next)
	}
	known.failed("http://a:1")
	if next := known.pick(); next != "http://b:2" {
		t.Fatal(next)
	}
}
