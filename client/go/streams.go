package tollgate

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// openTimeout is how long a stream may take to stand. Behind a proxy that speaks HTTP/1.1 or collects requests it never does.
	openTimeout = 5 * time.Second
	// openAgainAfter is until the next try at a node where no stream stood.
	openAgainAfter = time.Minute
	// idleMax is how long a stream stays without calls.
	idleMax = time.Minute
	// streamedMax is how many requests for permits are open on a stream. A node reads no more when 10,000 calls are open.
	streamedMax = 4000
)

// streams has the stream that calls go by, as soon as it stands.
type streams struct {
	client  *Client
	current atomic.Pointer[stream]

	mutex     sync.Mutex
	isOpening bool
	isClosed  bool
	// refusedBy is the node where no stream stood, which is left alone until then.
	refusedBy    string
	refusedUntil time.Time
	// all have not ended yet.
	all sync.WaitGroup
}

// use gives the stream that stands; nil: there is none yet. It opens one to this node, if there is none.
func (s *streams) use(node string) *stream {
	current := s.current.Load()
	if current != nil && current.node == node {
		return current
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	isRefused := s.refusedBy == node && time.Now().Before(s.refusedUntil)
	if !s.isOpening && !s.isClosed && !isRefused {
		s.isOpening = true
		s.all.Add(1)
		go s.open(node)
	}
	return current
}

func (s *streams) open(node string) {
	defer s.all.Done()
	ctx, hangUp := context.WithCancel(context.Background())
	defer hangUp()
	opened := newStream(node, &s.client.processors)
	opened.giveBack = s.client.giveBackLater
	opened.leads = func(address string) { s.client.nodes.learn(node, address) }
	response := s.request(ctx, hangUp, opened)
	s.mutex.Lock()
	s.isOpening = false
	if response == nil || s.isClosed {
		s.leave(node)
		s.mutex.Unlock()
		return
	}
	s.client.route.isKnown.Store(true)
	s.client.silence.hasAnswered.Store(true)
	before := s.current.Swap(opened)
	s.mutex.Unlock()
	if before != nil {
		before.retire()
	}
	s.client.gate.widen(streamedMax)
	go func() {
		for sleep(ctx, idleMax) == nil {
			if opened.isIdle() {
				s.drop(opened)
				opened.retire()
			}
		}
	}()
	why := opened.receive(response.Body)
	s.drop(opened)
	hasAnswered := opened.fail(why)
	_ = response.Body.Close()
	if !hasAnswered {
		s.mutex.Lock()
		s.leave(node)
		s.mutex.Unlock()
	}
}

// leave needs the lock.
func (s *streams) leave(node string) {
	s.refusedBy, s.refusedUntil = node, time.Now().Add(openAgainAfter)
}

// request opens a stream; nil: it does not stand.
func (s *streams) request(ctx context.Context, hangUp context.CancelFunc, opened *stream) *http.Response {
	request, failed := s.client.newRequest(ctx, opened.node, "PermitService/StreamPermits", "application/connect+proto", opened)
	if failed != nil {
		return nil
	}
	late := time.AfterFunc(openTimeout, hangUp)
	response, err := s.client.http2.RoundTrip(request)
	if err != nil {
		return nil
	}
	if !late.Stop() || response.StatusCode != http.StatusOK {
		_ = response.Body.Close()
		return nil
	}
	return response
}

// drop has calls go by another stream, or as single requests until there is one.
func (s *streams) drop(ended *stream) {
	if s.current.CompareAndSwap(ended, nil) {
		s.client.gate.widen(requestsMax)
	}
}

// close ends all streams after the calls that are open.
func (s *streams) close() {
	s.mutex.Lock()
	s.isClosed = true
	s.mutex.Unlock()
	if current := s.current.Load(); current != nil {
		s.drop(current)
		current.retire()
	}
	s.client.inBackground(s.all.Wait)
}
