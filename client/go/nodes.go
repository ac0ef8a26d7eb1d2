package tollgate

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
)

// nodesDefault are those of `tollgate dev`.
const nodesDefault = "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620"

// shunnedFor is how long a node that failed is left alone, if there is another one. Followers name a dead leader until they notice.
const shunnedFor = 5 * time.Second

// probeTimeout is how long a node may take to show that it lives.
const probeTimeout = 2 * time.Second

// nodes knows which node to ask: the leader when it is known, else one after the other. A node is known by its URL without a path.
type nodes struct {
	given []string
	// isAlive asks a node for any answer.
	isAlive func(ctx context.Context, node string) bool

	mutex  sync.Mutex
	leader string
	// turn: without a leader, the first from here on that is not shunned.
	turn int
	// shunned: nodes that failed, and until when they are left alone. One may never be reached from here, so no call is spent on finding out: it
	// is probed when its time is over and somebody names it.
	shunned map[string]time.Time
	// reached: nodes that were named, and have answered a probe. Behind a load balancer none does, and a call that waited for one could lose its lease.
	reached map[string]bool
	// named is the leader that was named last.
	named string
}

// newNodes knows some nodes. Without any, they are those that the environment names.
func newNodes(isTLS bool, addresses []string, isAlive func(context.Context, string) bool) (*nodes, error) {
	source, text := "nodes", strings.Join(addresses, ",")
	if len(addresses) == 0 {
		source, text = "TOLLGATE_NODES", cmp.Or(variable("TOLLGATE_NODES"), nodesDefault)
	}
	known := &nodes{isAlive: isAlive, shunned: map[string]time.Time{}, reached: map[string]bool{}}
	isBetween := func(letter rune) bool { return strings.ContainsRune(",;\"' \t\r\n", letter) }
	for _, address := range strings.FieldsFunc(text, isBetween) {
		node, err := urlOf(isTLS, source, address)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(known.given, node) {
			known.given = append(known.given, node)
		}
	}
	if len(known.given) == 0 {
		return nil, invalid(source, "give at least one node, as host:port")
	}
	return known, nil
}

func urlOf(isTLS bool, source, address string) (string, error) {
	text := address
	if !strings.Contains(text, "://") {
		text = "http://" + text
		if isTLS {
			text = "https" + strings.TrimPrefix(text, "http")
		}
	}
	parsed, err := url.Parse(strings.TrimRight(text, "/"))
	if err != nil || parsed.User != nil {
		// It may have a password.
		return "", invalid(source, "an address is wrong, or has a name and a password: give host:port, or https://host:port")
	}
	isNode := parsed.Hostname() != "" && parsed.Path == "" && parsed.RawQuery == "" && parsed.Fragment == ""
	if !isNode || (parsed.Scheme != "https" && (parsed.Scheme != "http" || parsed.Port() == "")) {
		return "", invalid(source, "\""+address+"\" is not an address: give host:port, or https://host:port")
	}
	return parsed.Scheme + "://" + parsed.Host, nil
}

// pick says whom to ask now.
func (n *nodes) pick() string {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.leader != "" {
		return n.leader
	}
	first := ""
	for i := range n.given {
		node := n.given[(n.turn+i)%len(n.given)]
		if _, isShunned := n.shunned[node]; !isShunned && first == "" {
			first = node
		} else {
			n.probeIfDue(node)
		}
	}
	if first == "" {
		first = n.given[n.turn]
	}
	return first
}

// answered: a node has.
func (n *nodes) answered(node, leader string) {
	n.mutex.Lock()
	delete(n.shunned, node)
	n.mutex.Unlock()
	n.learn(node, leader)
}

// learn: a node names the leader, which is reached as that node is.
func (n *nodes) learn(node, leader string) {
	if leader == "" {
		return
	}
	scheme, _, _ := strings.Cut(node, "://")
	named := scheme + "://" + leader
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.named = named
	_, isShunned := n.shunned[named]
	if !isShunned && (n.reached[named] || slices.Contains(n.given, named)) {
		n.leader = named
		return
	}
	if !isShunned {
		n.shunned[named] = time.Time{}
	}
	n.probeIfDue(named)
}

// failed turns to another node.
func (n *nodes) failed(node string) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.shunned[node] = time.Now().Add(shunnedFor)
	if n.leader == node {
		n.leader = ""
	}
	// Many calls fail together when a node dies: only the first of them moves on.
	if n.given[n.turn] == node {
		n.turn = (n.turn + 1) % len(n.given)
	}
}

// probeIfDue needs the lock.
func (n *nodes) probeIfDue(node string) {
	until, isShunned := n.shunned[node]
	if !isShunned || time.Now().Before(until) {
		return
	}
	// No second probe meanwhile.
	n.shunned[node] = time.Now().Add(shunnedFor)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		if n.isAlive(ctx, node) {
			n.mutex.Lock()
			defer n.mutex.Unlock()
			delete(n.shunned, node)
			n.reached[node] = true
			if n.named == node {
				n.leader = node
			}
		}
	}()
}
