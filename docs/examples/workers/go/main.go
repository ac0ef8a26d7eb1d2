// Calls a vendor under a permit. gRPC chooses the node and retries. The lease is never renewed, so the call must end within it.
//
// Usage, beside the directory proto: worker RESOURCE URL [OPERATION]. VENDOR_TOKEN is sent to the vendor. Generate the stubs with:
//
//	go install tool
//	protoc -I PROTO --go_out=. --go-grpc_out=. PROTO/tollgate/v1/*.proto
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "worker/tollgate/v1"
)

// A redirect would be a second call without a permit.
var vendor = http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// A path segment that is a name or a version, and not an id.
var word = regexp.MustCompile(`^([A-Za-z_.$:-]{1,24}|v[0-9.]{1,4})$`)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: worker RESOURCE URL [OPERATION]")
	}
	ask := &pb.AcquirePermitRequest{Resource: os.Args[1]}
	if len(os.Args) > 3 {
		ask.Operation = os.Args[3]
	}
	request, err := http.NewRequest("GET", os.Args[2], nil)
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+os.Getenv("VENDOR_TOKEN"))
	channel, err := connect(cmp.Or(os.Getenv("TOLLGATE_NODES"), "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620"))
	if err != nil {
		log.Fatal(err)
	}
	response, _, err := call(pb.NewPermitServiceClient(channel), ask, request)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(response.StatusCode)
}

// connect opens one channel for all nodes.
func connect(addresses string) (*grpc.ClientConn, error) {
	config, err := os.ReadFile("proto/service_config.json")
	if err != nil {
		return nil, err
	}
	var state resolver.State
	for address := range strings.SplitSeq(addresses, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	nodes := manual.NewBuilderWithScheme("nodes")
	nodes.InitialState(state)
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second
	return grpc.NewClient("nodes:///tollgate", grpc.WithResolvers(nodes), grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(string(config)),
		grpc.WithConnectParams(reconnect),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}))
}

// call returns the vendor's response and its body. In ask, set Resource, and any of Operation, Endpoint, Consumer and Subject.
func call(stub pb.PermitServiceClient, ask *pb.AcquirePermitRequest, request *http.Request) (*http.Response, []byte, error) {
	ask.Method, ask.Path, ask.MaxWait = request.Method, request.URL.RequestURI(), durationpb.New(30*time.Second)
	permit, deadline, err := acquire(stub, ask)
	if err != nil {
		return nil, nil, err
	}
	report := &pb.ReleasePermitRequest{Outcome: pb.Outcome_OUTCOME_TIMEOUT, Unanswered: true}
	defer func() { release(stub, ask, permit, report) }()

	ctx, cancel := context.WithDeadline(request.Context(), deadline)
	defer cancel()
	response, err := vendor.Do(request.WithContext(ctx))
	if err != nil {
		if failure, ok := errors.AsType[*net.OpError](err); ok && failure.Op == "dial" {
			report = &pb.ReleasePermitRequest{Outcome: pb.Outcome_OUTCOME_SERVER_ERROR}
		}
		return nil, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, nil, err
	}
	feedback := &pb.VendorFeedback{Status: uint32(response.StatusCode), Headers: map[string]string{}}
	for name, values := range response.Header {
		if name != "Set-Cookie" {
			feedback.Headers[name] = strings.ToValidUTF8(strings.Join(values, ", "), "?")
		}
	}
	if response.StatusCode >= 400 && len(body) <= 8192 {
		feedback.Body = body
	}
	report = &pb.ReleasePermitRequest{Feedback: feedback}
	return response, body, nil
}

// acquire returns a permit, and the time by which its call must end.
func acquire(stub pb.PermitServiceClient, ask *pb.AcquirePermitRequest) (*pb.GrantedPermit, time.Time, error) {
	for {
		ask.RequestId = uuid.NewString()
		sentAt := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		answer, err := stub.AcquirePermit(ctx, ask)
		cancel()
		permit := answer.GetGranted()
		if permit == nil {
			return nil, time.Time{}, cmp.Or(err, fmt.Errorf("no permit: %v", answer.GetDenied()))
		}
		grantedAt := sentAt.Add(permit.Waited.AsDuration())
		lease := 5 * time.Minute
		if permit.Lease != nil {
			lease = permit.Lease.AsDuration()
		}
		isLate := permit.UseWithin != nil && time.Since(grantedAt) >= permit.UseWithin.AsDuration()
		if !isLate && time.Since(grantedAt) < lease/2 { // A failover can use up much of the lease.
			return permit, grantedAt.Add(lease * 9 / 10), nil // The rest is for the release.
		}
		release(stub, ask, permit, &pb.ReleasePermitRequest{Outcome: pb.Outcome_OUTCOME_NOT_SENT})
	}
}

// release only logs a failure, which must not hide the vendor's response. The permit expires anyway.
func release(stub pb.PermitServiceClient, ask *pb.AcquirePermitRequest, permit *pb.GrantedPermit, report *pb.ReleasePermitRequest) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	report.PermitId = permit.PermitId
	_, err := stub.ReleasePermit(ctx, report)
	if status.Code(err) == codes.FailedPrecondition {
		// PERMIT_ENDED: the cluster has forgotten the call's labels, but its result still counts.
		_, err = stub.ReportFeedback(ctx, &pb.ReportFeedbackRequest{
			Resource: permit.Resource, PermitId: permit.PermitId, Key: permit.Key, Outcome: report.Outcome, Feedback: report.Feedback,
			Operation: ask.Operation, Endpoint: endpoint(ask), Consumer: ask.Consumer, Subject: ask.Subject,
		})
	}
	if err != nil {
		log.Print("could not report the outcome: ", err)
	}
}

// endpoint is for ReportFeedback, which has no path. It names a call without labels much as the node does,
// such as "GET /v3/contacts/*": without ids or secrets, and within 200 bytes.
func endpoint(ask *pb.AcquirePermitRequest) string {
	if ask.Operation != "" || ask.Endpoint != "" {
		return ask.Endpoint
	}
	path, _, _ := strings.Cut(ask.Path, "?")
	segments := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
	for i, segment := range segments {
		if !word.MatchString(segment) {
			segments[i] = "*"
		}
	}
	return ask.Method + " /" + strings.Join(segments[:min(len(segments), 7)], "/")
}
