// Asks for a permit with generated stubs instead of the client. Generate the stubs with:
//
//	go install google.golang.org/protobuf/cmd/protoc-gen-go@latest
//	go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@latest
//	protoc -I proto --go_out=. --go-grpc_out=. proto/tollgate/v1/*.proto
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "worker/tollgate/v1"
)

const retries = `{"methodConfig": [{
	"name": [{"service": "tollgate.v1.PermitService"}],
	"retryPolicy": {"maxAttempts": 5, "initialBackoff": "0.1s", "maxBackoff": "1s", "backoffMultiplier": 2,
	                "retryableStatusCodes": ["UNAVAILABLE"]}}]}`

func main() {
	// By default, the pause between connection attempts grows to 120 s.
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second
	channel, err := grpc.NewClient("dns:///localhost:7600", grpc.WithConnectParams(reconnect),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultServiceConfig(retries))
	if err != nil {
		log.Fatal(err)
	}
	permits, ctx := pb.NewPermitServiceClient(channel), context.Background()
	for late := true; late; {
		sent := time.Now()
		answer, err := permits.AcquirePermit(ctx, &pb.AcquirePermitRequest{
			Resource: "hubspot/acme", Operation: "search", RequestId: uuid.NewString(), MaxWait: durationpb.New(30 * time.Second)})
		if err != nil {
			log.Fatal(err)
		}
		permit := answer.GetGranted()
		if permit == nil {
			log.Fatal("no permit within 30 s: ", answer.GetDenied())
		}
		late = permit.UseWithin != nil && time.Since(sent) >= permit.Waited.AsDuration()+permit.UseWithin.AsDuration()
		outcome := pb.Outcome_OUTCOME_OK
		if late {
			outcome = pb.Outcome_OUTCOME_NOT_SENT // and ask again
		} else {
			fmt.Println("call HubSpot now")
		}
		if _, err := permits.ReleasePermit(ctx, &pb.ReleasePermitRequest{PermitId: permit.PermitId, Outcome: outcome}); err != nil {
			log.Fatal(err)
		}
	}
}
