package tollgate

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// startCluster starts the nodes of `tollgate dev`, from the binary that TOLLGATE names, and returns the first one's port for clients.
func startCluster(t *testing.T) int {
	binary := os.Getenv("TOLLGATE")
	if binary == "" {
		t.Skip("TOLLGATE names no binary")
	}
	port := freePorts(t)
	directory := t.TempDir()
	dev := exec.Command(binary, "dev", "--fresh", "--data-dir", directory, "--base-port", fmt.Sprint(port))
	dev.Stderr = os.Stderr
	if err := dev.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = dev.Process.Signal(syscall.SIGTERM)
		_ = dev.Wait()
	})
	client, err := New(fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		t.Fatal(err)
	}
	// The samples come a little later.
	until(t, "there is hubspot/acme", func() bool {
		permit, err := client.Acquire(t.Context(), Request{Resource: "hubspot/acme", MaxWait: time.Second})
		return err == nil && permit.Release() == nil
	})
	return port
}

// freePorts is the first of 30 ports of which nobody has one that the nodes need, below those that outgoing connections take.
func freePorts(t *testing.T) int {
	for {
		first := 20_000 + 30*rand.IntN(400)
		isTaken := func(offset int) bool { return !claim(t, fmt.Sprintf("127.0.0.1:%d", first+offset)) }
		if !slices.ContainsFunc([]int{0, 1, 2, 10, 11, 12, 20, 21, 22}, isTaken) {
			return first
		}
	}
}

// claim reports whether the address is free. It holds the UDP port of that number, which keeps other processes' tests from choosing it.
func claim(t *testing.T, address string) bool {
	held, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	t.Cleanup(func() { _ = held.Close() })
	listener, err := net.Listen("tcp", address)
	return err == nil && listener.Close() == nil
}

func TestThePrograms(t *testing.T) {
	port := startCluster(t)
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	here, err := filepath.Abs(".")
	if err != nil {
		t.Fatal(err)
	}
	example, err := os.ReadFile("examples/import/main.go")
	if err != nil {
		t.Fatal(err)
	}
	var programs [][]byte
	for _, block := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllSubmatch(readme, -1) {
		programs = append(programs, block[1])
	}
	programs = append(programs, example)
	prints := []string{"200 OK\n", "3 of 3 done, 0 failed, 0 under way, 0 queued, 0 retries <nil>\n"}
	if len(programs) != len(prints) {
		t.Fatal(len(programs))
	}
	for i, program := range programs {
		directory := t.TempDir()
		write(t, filepath.Join(directory, "main.go"), strings.ReplaceAll(string(program), ":7602", fmt.Sprintf(":%d", port+2)))
		write(t, filepath.Join(directory, "go.mod"), "module program\n\ngo 1.24\n\nrequire tollgate/client/go v0.0.0\n\nreplace tollgate/client/go => "+here+"\n")
		run := exec.Command("go", "run", ".")
		run.Dir = directory
		run.Env = append(os.Environ(), fmt.Sprintf("TOLLGATE_NODES=127.0.0.1:%d", port), "GOWORK=off")
		if output, err := run.CombinedOutput(); err != nil || string(output) != prints[i] {
			t.Errorf("%v\n%s", err, output)
		}
	}
}
