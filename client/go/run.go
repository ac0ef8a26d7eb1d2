package tollgate

import (
	"cmp"
	"context"
	"errors"
	"sync"
)

// run is a pipeline at work. What it changes, the mutex of the pipeline guards.
type run[T any] struct {
	pipeline *Pipeline[T]
	ctx      context.Context
	// waits ends the waits for permits and further tries, not the calls that are under way.
	waits  context.Context
	cancel context.CancelCauseFunc
	// queues are for High, Medium and Low.
	queues [3][]queued[T]
	// patient are tasks under way that are not urgent.
	patient int
	// isClosed: it takes no more tasks.
	isClosed bool
	// changed is signalled when a task has ended, and when the run has to stop.
	changed *sync.Cond
	// letters is held while a dead letter is delivered.
	letters sync.Mutex
}

type queued[T any] struct {
	task    T
	request Request
}

func newRun[T any](ctx context.Context, pipeline *Pipeline[T]) *run[T] {
	waits, cancel := context.WithCancelCause(ctx)
	run := &run[T]{pipeline: pipeline, ctx: ctx, waits: waits, cancel: cancel, changed: sync.NewCond(&pipeline.mutex)}
	context.AfterFunc(waits, func() {
		pipeline.mutex.Lock()
		run.isClosed = true
		pipeline.mutex.Unlock()
		run.changed.Broadcast()
	})
	return run
}

// stop needs the lock.
func (r *run[T]) stop() {
	r.isClosed = true
	r.changed.Broadcast()
	if r.pipeline.DeadLetters != nil {
		r.cancel(ErrStopped)
	}
}

// take queues a task, and returns when there is room for another; false: it takes no more.
func (r *run[T]) take(task T) bool {
	p := r.pipeline
	request := p.Request
	if p.RequestFor != nil {
		p.RequestFor(task, &request)
	}
	request.Patience = cmp.Or(request.Patience, patienceOfWork)
	urgency := 1
	switch request.Priority {
	case High:
		urgency = 0
	case Low:
		urgency = 2
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.progress.Taken++
	p.progress.Queued++
	r.queues[urgency] = append(r.queues[urgency], queued[T]{task, request.withDefaults()})
	r.begin()
	for !r.isClosed && p.progress.Queued >= cmp.Or(p.LookAhead, lookAheadDefault) {
		r.changed.Wait()
	}
	return !r.isClosed
}

// begin starts what there are places for, the most urgent first. It needs the lock.
func (r *run[T]) begin() {
	p := r.pipeline
	places := cmp.Or(p.Concurrency, concurrencyDefault)
	kept := 0
	if p.RequestFor != nil && places > 1 {
		kept = (places + urgentShare - 1) / urgentShare
	}
	for urgency := range r.queues {
		isPatient := urgency > 0
		for len(r.queues[urgency]) > 0 && p.progress.Running < places && r.waits.Err() == nil {
			if isPatient && r.patient >= places-kept {
				return
			}
			next := r.queues[urgency][0]
			r.queues[urgency] = r.queues[urgency][1:]
			p.progress.Queued--
			p.progress.Running++
			if isPatient {
				r.patient++
			}
			go r.do(next, isPatient)
		}
	}
}

func (r *run[T]) do(next queued[T], isPatient bool) {
	p := r.pipeline
	made := callUnderPermit{client: p.Client, request: next.request, waits: r.waits, try: func(ctx context.Context, permit *Permit) error {
		return p.Do(ctx, permit, next.task)
	}}
	end, err := made.run(r.ctx)
	if err == nil {
		err = end.refused()
	}
	if errors.Is(err, ErrClosed) {
		// Nothing is wrong with the task.
		end.isInterrupted = true
		r.cancel(err)
	}
	if end.tries == 0 && (isMistakeInAll(err) || p.RequestFor == nil && hasReason(err, "INVALID_FIELD", "RESOURCE_NOT_FOUND", "NOT_PERMITTED")) {
		// No other task would have a permit, either.
		r.cancel(err)
	}
	if err != nil {
		r.bury(DeadLetter[T]{next.task, err, end.tries}, end.isInterrupted)
	} else if p.done != nil {
		p.done(next.task)
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if err == nil {
		p.progress.Done++
	}
	p.progress.Running--
	p.progress.Retries += max(0, end.tries-1)
	if isPatient {
		r.patient--
	}
	r.begin()
	r.changed.Broadcast()
}

// isMistakeInAll reports whether no request of this client can succeed until its settings are corrected.
func isMistakeInAll(err error) bool {
	var failed *Error
	return hasReason(err, "UNAUTHENTICATED") || errors.As(err, &failed) && failed.Reason == "UNREACHABLE" && !failed.Temporary
}

// bury gives up a task.
func (r *run[T]) bury(letter DeadLetter[T], isHandedBack bool) {
	p := r.pipeline
	p.mutex.Lock()
	if isHandedBack {
		letter.Err = ErrStopped
		p.progress.HandedBack++
	} else {
		p.progress.Dead++
	}
	p.mutex.Unlock()
	if !isHandedBack && !p.isBatch {
		p.Client.ReportWork(p.Request.Resource, Work{DeadLetters: 1})
	}
	if p.DeadLetters != nil {
		r.letters.Lock()
		defer r.letters.Unlock()
		p.DeadLetters(letter)
	}
}

// finish waits for the tasks under way, and hands back those that have not begun.
func (r *run[T]) finish() (Progress, error) {
	p := r.pipeline
	p.mutex.Lock()
	for p.progress.Running > 0 || p.progress.Queued > 0 && r.waits.Err() == nil {
		r.changed.Wait()
	}
	p.run = nil
	p.progress.Queued = 0
	p.mutex.Unlock()
	for _, queue := range r.queues {
		for _, left := range queue {
			r.bury(DeadLetter[T]{Task: left.task}, true)
		}
	}
	var problem error
	if cause := context.Cause(r.waits); cause != ErrStopped {
		problem = cause
	}
	return p.Progress(), problem
}
