// Runs raftq jobs inside a Go service. Copy this file, and replace order and main.
// raftq's docs/any-language.md specifies the lines.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
)

type Line = map[string]any

type Job struct {
	Run, ID, Queue, Payload string
	Binary                  []byte `json:"payload_base64"`
	Meta                    map[string]string
}

// Error is a failed request. A handler can also return its own, with Final or RetryAfterMs.
type Error struct {
	Text                   string `json:"error"`
	RetryAfterMs           int64  `json:"retry_after_ms"`
	TimedOut               bool   `json:"timed_out"`
	Final, Unwind          bool
	Child, Status, Unknown string
	Ask                    int64
}

func (e *Error) Error() string { return e.Text }

type message struct {
	Job
	Error
	Stop  string
	Go    bool
	Value json.RawMessage
}

var input, pipe, _ = os.Pipe()
var replies, cancels sync.Map
var lastAsk atomic.Int64
var runKey, stepKey = new(int), new(int)

// Send writes a line about the job of ctx, such as Line{"log": "text"}.
func Send(ctx context.Context, line Line) error {
	line["run"] = ctx.Value(runKey)
	return json.NewEncoder(pipe).Encode(line) // One Write, which no other goroutine interrupts.
}

// Ask makes a request, and returns its value. A step needs work, which runs unless it is saved,
// and must use the context that it gets. A submit works with any context.
func Ask[T any](ctx context.Context, line Line, work ...func(context.Context) (T, error)) (T, error) {
	var value T
	ask, reply := lastAsk.Add(1), make(chan message, 1)
	replies.Store(ask, reply)
	defer replies.Delete(ask)
	line["ask"], line["inside"] = ask, ctx.Value(stepKey)
	if err := Send(ctx, line); err != nil {
		return value, err
	}
	got := <-reply
	if got.Go {
		finish(context.WithValue(ctx, stepKey, ask), Line{"ask": ask}, work[0])
		got = <-reply
	}
	if got.Value == nil {
		return value, &got.Error
	}
	err := json.Unmarshal(got.Value, &value)
	return value, err
}

// finish runs a handler or a step's work, and sends its value as JSON, or its error.
func finish[T any](ctx context.Context, line Line, work func(context.Context) (T, error)) {
	var text []byte
	err := errors.New("the goroutine has exited")
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
		}
		if known := new(Error); err != nil {
			errors.As(err, &known)
			if line["error"] = err.Error(); line["error"] == "" {
				line["error"] = fmt.Sprintf("%#v", err)
			}
			line["cause"], line["retry_after_ms"] = known.Ask, known.RetryAfterMs
			line["final"] = known.Final && known.RetryAfterMs == 0
		} else if line["ask"] != nil {
			line["save"] = json.RawMessage(text)
		} else {
			line["result"] = string(text)
		}
		Send(ctx, line)
	}()
	var value T
	if value, err = work(ctx); err == nil {
		text, err = json.Marshal(value)
	}
}

// Work runs jobs until the worker exits. It drains the worker when ctx ends. Call it once.
func Work(ctx context.Context, handle func(context.Context, Job) (any, error), args ...string) error {
	worker := exec.Command("raftq", append([]string{"worker", "--stdio"}, args...)...)
	worker.Stdin, worker.Stderr = input, os.Stderr
	output, err := worker.StdoutPipe()
	if err == nil {
		err = worker.Start()
	}
	if input.Close(); err != nil {
		return err
	}
	go func() { <-ctx.Done(); Send(context.Background(), Line{"drain": true}) }()
	for lines := json.NewDecoder(output); ; {
		var got message
		if lines.Decode(&got) != nil {
			pipe.Close()
			return worker.Wait()
		} else if reply, ok := replies.Load(got.Ask); ok {
			reply.(chan message) <- got
		} else if cancel, ok := cancels.Load(got.Run); ok {
			cancel.(context.CancelFunc)()
		} else if got.ID != "" {
			run, cancel := context.WithCancel(context.WithValue(context.Background(), runKey, got.Run))
			cancels.Store(got.Run, cancel)
			got.Payload += string(got.Binary)
			go func() {
				finish(run, Line{}, func(ctx context.Context) (any, error) { return handle(ctx, got.Job) })
				cancels.Delete(got.Run)
				cancel()
			}()
		}
	}
}

// order starts again from the top after each wait, so its effects are in steps.
func order(ctx context.Context, job Job) (any, error) {
	if job.Meta["task"] == "label" {
		return "label for " + job.Payload, nil
	}
	receipt, err := Ask(ctx, Line{"step": "charge"}, func(ctx context.Context) (string, error) {
		return "receipt " + job.ID, Send(ctx, Line{"log": "charging " + job.Payload})
	})
	if err != nil {
		return nil, err
	}
	if ok, err := Ask[bool](ctx, Line{"wait_for": "approval", "timeout": "3d"}); !ok {
		return "rejected", err
	}
	child := Line{"meta": Line{"task": "label"}, "payload": receipt}
	return Ask[string](ctx, Line{"call": "label", "timeout": "1h", "job": child})
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := Work(ctx, order, "--queue", "orders", "--slots", "8"); err != nil {
		log.Fatal(err)
	}
}
