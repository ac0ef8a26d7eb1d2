// Runs one trial: a strict vendor with TLS, the network in front of it, and its callers. Prints the counts as one line of JSON.
//
// The callers use the URL that they are given, so a proxy can stand between them and the network. See field.py.
package main

import (
	"crypto/tls"
	"encoding/json"
	"flag"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

// counts is the result of a trial. Counts in trial.py has the same fields, and explains them.
type counts struct {
	Capacity      float64 `json:"capacity"`
	Served        int     `json:"served"`
	Failed        int     `json:"failed"`
	Rejected      int     `json:"rejected"`
	Unanswered    int     `json:"unanswered"`
	Unfinished    int     `json:"unfinished"`
	MadeButFailed int     `json:"made_but_failed"`
	MadeTwice     int     `json:"made_twice"`
	Refused       int     `json:"refused"`
	WhileDown     int     `json:"while_down"`
	Connections   int     `json:"connections"`
}

func main() {
	v, n, c := newVendor(), &network{}, &callers{}
	v.defineFlags()
	n.defineFlags()
	c.defineFlags()
	listen := flag.String("listen", "127.0.0.1:0", "the address of the vendor, as its callers see it")
	keys := flag.String("keys", ".", "the directory of node.pem and node.key")
	backlog := flag.Bool("backlog", false, "start no callers, and count the writes that a proxy sends from its backlog")
	flag.Parse()

	near, far := mustListen(*listen), mustListen("127.0.0.1:0")
	go serveTLS(v, far, *keys)
	go n.serve(near, far.Addr().String())

	var result counts
	if *backlog {
		result = watchBacklog(v, c.lasts)
	} else {
		c.run(v)
		result.Capacity = v.capacity(c.lasts)
		c.report(&result, v)
	}
	result.Connections = int(n.connections.Load())
	v.report(&result)
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
}

func mustListen(address string) net.Listener {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	return listener
}

// serveTLS serves HTTP/1.1 only, so each call in flight needs its own connection.
func serveTLS(v *vendor, listener net.Listener, keys string) {
	server := &http.Server{
		Handler:           v,
		IdleTimeout:       v.idleTimeout,
		ReadHeaderTimeout: v.idleTimeout,
		ErrorLog:          log.New(io.Discard, "", 0),
		TLSNextProto:      map[string]func(*http.Server, *tls.Conn, http.Handler){},
	}
	log.Fatal(server.ServeTLS(listener, filepath.Join(keys, "node.pem"), filepath.Join(keys, "node.key")))
}

func scaled(duration time.Duration, factor float64) time.Duration {
	return time.Duration(float64(duration) * factor)
}
