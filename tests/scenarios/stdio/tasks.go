// The tasks of the scenarios, for the Go example. `scenarios.py` specifies them.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

type Context = context.Context

// The arguments of all tasks.
type task struct {
	Name, URL, Shape, Speed string
	Obeys                   bool
	Count, Bytes            int
	Ms                      int64
	PauseMs                 int  `json:"pause_ms"`
	CleanupMs               int  `json:"cleanup_ms"`
	HoldAt                  *int `json:"hold_at"`
	Actions                 []string
	job                     Job
}

func pause(ms int) { time.Sleep(time.Duration(ms) * time.Millisecond) }

func appendLine(path, line string) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		panic(err)
	}
	defer file.Close()
	file.WriteString(line + "\n")
}

func (t task) record(event string) { appendLine(t.Name+".events", event) }

func (t task) has(extension string) bool {
	_, err := os.Stat(t.Name + "." + extension)
	return err == nil
}

func step(ctx Context, name string, work func(Context) error) error {
	_, err := Ask(ctx, Line{"step": name}, func(ctx Context) (any, error) { return nil, work(ctx) })
	return err
}

// Runs functions in order, until one fails.
func inOrder(ctx Context, actions ...func(Context) error) error {
	for _, action := range actions {
		if err := action(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Runs both functions to their ends, and prefers the first one's error.
func together(first, second func() error) (err error) {
	var done sync.WaitGroup
	done.Add(1)
	go func() { err = first(); done.Done() }()
	other := second()
	if done.Wait(); err != nil {
		return err
	}
	return other
}

func (t task) hold(ctx Context) (any, error) {
	t.record("start")
	for isNotified := false; !t.has("release"); pause(20) {
		if ctx.Err() != nil && !isNotified {
			isNotified = true
			if t.record("notified"); t.Obeys {
				pause(50)
				break
			}
		}
	}
	t.record("end")
	return os.Getpid(), nil
}

func (t task) steps(ctx Context) (any, error) {
	starts, err := Ask[int](ctx, Line{"cursor": "starts"})
	if err == nil {
		_, err = Ask[int](ctx, Line{"cursor": "starts", "save": starts + 1})
	}
	values := make([]string, t.Count)
	for number := 0; number < t.Count && err == nil; number++ {
		work := func(ctx Context) (string, error) {
			t.record(fmt.Sprintf("run:%d:%s", number, t.job.Run))
			Send(ctx, Line{"log": fmt.Sprint("in step ", number)})
			for pause(t.PauseMs); t.HoldAt != nil && *t.HoldAt == number && !t.has("release"); {
				if pause(20); ctx.Err() != nil {
					return "", ctx.Err()
				}
			}
			return fmt.Sprintf("%d:%s", number, t.job.Run), nil
		}
		values[number], err = Ask(ctx, Line{"step": strconv.Itoa(number)}, work)
	}
	return values, err
}

func (t task) phases(ctx Context) (any, error) {
	note := func(event string) { t.record(fmt.Sprint(event, "@", time.Now().UnixMilli())) }
	until := func(event string, isDone func() bool) func(Context) error {
		return func(ctx Context) error {
			for note(event); ctx.Err() == nil && !isDone(); {
				pause(20)
			}
			return ctx.Err()
		}
	}
	hang := until("hang", func() bool { return false })
	wait := until("wait", func() bool { return t.has("release") })
	commit := func(ctx Context) error {
		if pause(300); ctx.Err() == nil {
			note("commit")
		}
		return ctx.Err()
	}
	saves, err := Ask[int](ctx, Line{"cursor": "saves"})
	save := func(ctx Context) (err error) {
		if saves, err = Ask[int](ctx, Line{"cursor": "saves", "save": saves + 1}); err == nil {
			note("save")
		}
		return err
	}
	named := func(name string, body ...func(Context) error) func(Context) error {
		return func(ctx Context) error {
			return step(ctx, name, func(ctx Context) error {
				note("run:" + name)
				return inOrder(ctx, body...)
			})
		}
	}
	parallel := func(ctx Context) error {
		return together(
			func() error { return inOrder(ctx, named("a", wait, commit), commit) },
			func() error { return inOrder(ctx, wait, named("b", commit)) })
	}
	shapes := map[string][]func(Context) error{
		"outside":  {hang},
		"inside":   {named("a", hang)},
		"commit":   {named("a", wait), commit},
		"next":     {named("a", wait), commit, named("b", commit)},
		"nested":   {named("a", wait, named("b", commit), save), save, hang},
		"parallel": {parallel},
	}
	if err == nil {
		err = inOrder(ctx, shapes[t.Shape]...)
	}
	if err != nil {
		note("abort")
		for left := t.CleanupMs; left >= 100; left -= 100 {
			note("cleaning")
			pause(100)
		}
		note("cleaned")
	}
	return nil, err
}

func handle(ctx Context, job Job) (any, error) {
	t := task{job: job}
	if err := json.Unmarshal([]byte(job.Payload), &t); err != nil {
		return nil, err
	}
	switch job.Meta["task"] {
	case "hold":
		return t.hold(ctx)
	case "fail":
		return nil, fmt.Errorf("cannot charge: %w", errors.New("no route to "+t.URL))
	case "crash":
		os.Exit(70)
	case "quotes":
		return strings.Repeat(`"`, t.Count), nil
	case "steps":
		return t.steps(ctx)
	case "phases":
		return t.phases(ctx)
	case "waits":
		return t.waits(ctx)
	case "misuse":
		large := func(Context) (string, error) { return strings.Repeat("x", t.Bytes), nil }
		twice := func(ctx Context) error {
			_, err := Ask(ctx, Line{"step": "twice"}, large)
			return err
		}
		return nil, inOrder(ctx, twice, twice)
	case "escape":
		return Ask(ctx, Line{"step": "left"}, func(Context) (any, error) { runtime.Goexit(); return 1, nil })
	case "nested":
		nap := func(ctx Context) (any, error) { return Ask[any](ctx, Line{"sleep": "nap", "timeout": "1s"}) }
		return Ask(ctx, Line{"step": "outer"}, nap)
	case "redo":
		err := step(ctx, "store", func(Context) error {
			if t.record("store"); t.count("store") == 1 {
				return &Error{Text: "declined", Final: true}
			}
			return nil
		})
		if known := new(Error); errors.As(err, &known) {
			step(ctx, "alert", func(Context) error { return nil })
			known.RetryAfterMs = 100
		}
		return "stored", err
	case "ship":
		if t.Speed != "standard" && os.Getenv("SCENARIO_VERSION") != "new" {
			return nil, &Error{Text: "unknown speed", RetryAfterMs: 1000}
		}
		return t.Speed, nil
	}
	return job.Meta["task"], nil
}

// Runs before the example's own main, so that the example is compiled unchanged.
func init() {
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	options := os.Args[1:]
	if os.Getenv("SCENARIO_VERSION") == "new" {
		options = append(options, "--task", "added")
	}
	if Work(ctx, handle, options...) != nil {
		os.Exit(1)
	}
	os.Exit(0)
}
