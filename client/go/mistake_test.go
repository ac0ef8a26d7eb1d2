package tollgate

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestAnInvalidRequestReturnsAnErrorThatNamesTheField(t *testing.T) {
	_, client := startNode(t)
	for field, request := range map[string]Request{
		"Resource":            {},
		"MaxWait":             {Resource: "a/b", MaxWait: -1},
		"30 * time.Second":    {Resource: "a/b", MaxWait: 30},
		"Lease":               {Resource: "a/b", Lease: -time.Second},
		"Timeout":             {Resource: "a/b", Timeout: -1},
		"Patience":            {Resource: "a/b", Patience: -1},
		"Tries":               {Resource: "a/b", Tries: -1},
		"Amounts[\"tokens\"]": {Resource: "a/b", Amounts: map[string]int64{"tokens": -5}},
		"High, Medium or Low": {Resource: "a/b", Priority: "urgent"},
	} {
		_, err := client.Call(t.Context(), request, func(context.Context, *Permit) (*http.Response, error) {
			t.Error("it was sent", field)
			return nil, nil
		})
		if !hasReason(err, "INVALID_FIELD") || !strings.Contains(err.Error(), field) {
			t.Error(field, err)
		}
	}
	if permit, err := client.Acquire(t.Context(), Request{Resource: "a/b", Priority: "high", MaxWait: Forever}); err != nil || permit.Release() != nil {
		t.Error(err)
	}
}

func TestAMissingCallbackOrClientIsAnInvalidField(t *testing.T) {
	_, client := startNode(t)
	request := Request{Resource: "a/b"}
	_, withoutSend := client.Call(t.Context(), request, nil)
	_, withoutTry := Do[int](t.Context(), client, request, nil)
	_, withoutAsk := Share[int](t.Context(), client, request, Sharing{CoalesceKey: "a"}, nil)
	_, withoutDo := (&Pipeline[int]{Client: client, Request: request}).Run(t.Context(), numbers())
	_, withoutBatch := Batches[int, int]{Client: client, Request: request}.Run(t.Context(), numbers())
	_, withoutClient := (&http.Client{Transport: &Transport{Request: request}}).Get("http://127.0.0.1:9/")
	for what, err := range map[string]error{
		"send": withoutSend, "try": withoutTry, "ask": withoutAsk, "Do": withoutDo, "Send": withoutBatch, "Client": withoutClient,
		"New": Limiter{Client: &Client{}, Request: request}.Wait(t.Context()),
	} {
		if !hasReason(err, "INVALID_FIELD") {
			t.Error(what, err)
		}
	}
}

// listen starts something else than a node, which says this to each connection.
func listen(t *testing.T, answer string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(connection, answer)
		}
	}()
	return listener.Addr().String()
}

func TestAWrongNodeAddressFailsFastWithAHint(t *testing.T) {
	t.Parallel()
	plain := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(plain.Close)
	secure := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(secure.Close)
	var cases sync.WaitGroup
	defer cases.Wait()
	for what, wrong := range map[string]struct{ address, cure string }{
		"another web server":    {plain.Listener.Addr().String(), "TOLLGATE_NODES"},
		"another service":       {listen(t, "SSH-2.0-OpenSSH_9.7\r\n"), "TOLLGATE_NODES"},
		"one that says nothing": {listen(t, ""), "TOLLGATE_NODES"},
		"nobody":                {"127.0.0.1:9", "TOLLGATE_NODES"},
		"no such name":          {"tollgate.invalid:7600", "TOLLGATE_NODES"},
		"TLS by plain HTTP":     {secure.Listener.Addr().String(), "https://"},
		"plain HTTP by TLS":     {"https://" + plain.Listener.Addr().String(), "http://"},
		"unknown authority":     {secure.URL, "TOLLGATE_CA"},
	} {
		client, err := New(wrong.address)
		if err != nil {
			t.Fatal(err)
		}
		spawn(&cases, func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := client.Acquire(ctx, Request{Resource: "hubspot/acme", MaxWait: time.Hour})
			if !hasReason(err, "UNREACHABLE") || !strings.Contains(err.Error(), wrong.cure) {
				t.Error(what, err)
			}
		})
	}
}

func TestTheErrorOfAnEndedWaitWrapsTheContextError(t *testing.T) {
	node, client := startNode(t)
	node.slots = 0
	acquire := func(ctx context.Context) error {
		_, err := client.Acquire(ctx, Request{Resource: "hubspot/acme", MaxWait: time.Minute})
		return err
	}
	late, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := acquire(late); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	because := errors.New("the user has left")
	stopped, stop := context.WithCancelCause(t.Context())
	time.AfterFunc(20*time.Millisecond, func() { stop(because) })
	if err := acquire(stopped); !errors.Is(err, context.Canceled) || !errors.Is(err, because) {
		t.Error(err)
	}
	if !errors.Is(errTimeout, context.DeadlineExceeded) || errors.Is(ErrLeaseLost, context.DeadlineExceeded) {
		t.Error("only a timeout is one")
	}
}

func TestASecretIsNeverInAnError(t *testing.T) {
	t.Setenv("TOLLGATE_TOKEN", "s3cret of mine")
	_, withSpaces := New("127.0.0.1:1")
	t.Setenv("TOLLGATE_TOKEN", "")
	_, inAddress := New("https://me:s3cret@127.0.0.1:1")
	for _, err := range []error{withSpaces, inAddress} {
		if err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Error(err)
		}
	}
}

func TestAReleaseWithAnInvalidOutcomeReturnsAnErrorAndSendsUnknown(t *testing.T) {
	node, client := startNode(t)
	permit, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme"})
	if err != nil {
		t.Fatal(err)
	}
	err = permit.ReleaseWith(Ending{Outcome: "success"})
	if sent := node.asked("ReleasePermit")[0]["outcome"]; !hasReason(err, "INVALID_FIELD") || sent != string(Unknown) {
		t.Fatal(sent, err)
	}
}
