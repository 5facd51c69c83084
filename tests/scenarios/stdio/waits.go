// The task `waits`, for the Go example. `waits.py` and `children.py` specify its actions.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Ends the task early, with this result.
type returned []string

func (returned) Error() string { return "returned" }

func (t task) timeout() string { return fmt.Sprint(t.Ms, "ms") }

func (t task) count(event string) int {
	events, _ := os.ReadFile(t.Name + ".events")
	return strings.Count("\n"+strings.ReplaceAll(string(events), "\n", "\n\n"), "\n"+event+"\n")
}

func (t task) awaitRelease(ctx Context) error {
	for t.record("hold"); ctx.Err() == nil && !t.has("release"); {
		pause(20)
	}
	return ctx.Err()
}

func (t task) checkReleased(isFinal bool) error {
	if t.has("release") {
		return nil
	}
	return &Error{Text: "not released", Final: isFinal}
}

func (t task) recordedStep(ctx Context, label string, work func(Context) error) error {
	return step(ctx, label, func(ctx Context) error {
		t.record("run:" + label)
		return work(ctx)
	})
}

func (t task) charge(label string) error {
	if t.record("run:" + label); t.count("run:"+label) == 1 || strings.HasPrefix(label, "down") {
		return errors.New("declined")
	}
	return nil
}

func (t task) need(ctx Context, line Line) ([]string, error) {
	if line["timeout"] == nil {
		line["timeout"] = t.timeout()
	}
	value, err := Ask[string](ctx, line)
	if wrong := new(json.UnmarshalTypeError); errors.As(err, &wrong) {
		err = &Error{Text: fmt.Sprintf("the signal %q has the wrong type", line["wait_for"]), Final: true}
	}
	return []string{value}, err
}

func orTimeout(values []string, err error) ([]string, error) {
	if known := new(Error); errors.As(err, &known) && known.TimedOut {
		return []string{"timeout"}, nil
	}
	return values, err
}

// Returns the request that the file NAME.LABEL.call describes.
func (t task) callLine(label string) Line {
	var call struct {
		IsList   bool `json:"is_list"`
		Children []struct {
			Argument json.RawMessage
			Options  []Line
		}
	}
	if text, _ := os.ReadFile(t.Name + "." + label + ".call"); json.Unmarshal(text, &call) != nil {
		panic("no call " + label)
	}
	jobs := []Line{}
	for _, child := range call.Children {
		job := Line{"meta": Line{"task": "waits"}, "payload": child.Argument}
		for _, option := range child.Options {
			for name, value := range option {
				if job[name] = value; name == "lease" || name == "ttl" {
					job[name] = fmt.Sprintf("%.0fms", value)
				}
			}
		}
		jobs = append(jobs, job)
	}
	if call.IsList {
		return Line{"call": label, "timeout": t.timeout(), "jobs": jobs}
	}
	return Line{"call": label, "timeout": t.timeout(), "job": jobs[0]}
}

func (t task) call(ctx Context, label string) (values []string, err error) {
	line := t.callLine(label)
	if line["job"] != nil {
		return Ask[[]string](ctx, line)
	}
	lists, err := Ask[[][]string](ctx, line)
	for _, list := range lists {
		values = append(values, list...)
	}
	return values, err
}

func (t task) settle(ctx Context, label string) (values []string, err error) {
	line := t.callLine(label)
	line["settled"] = true
	outcomes, err := Ask[[]struct {
		Value  []string
		Status string
	}](ctx, line)
	for _, outcome := range outcomes {
		values = append(append(values, outcome.Value...), strings.Fields(outcome.Status)...)
	}
	return values, err
}

// Makes a request once the step "slow" runs, which does `hold` and then `work`.
func (t task) beside(ctx Context, line Line, work func() error) (values []string, err error) {
	started := make(chan bool, 2)
	slow := func() error {
		defer func() { started <- true }()
		return step(ctx, "slow", func(ctx Context) error {
			started <- true
			return inOrder(ctx, t.awaitRelease, func(Context) error { return work() })
		})
	}
	err = together(slow, func() (err error) {
		<-started
		values, err = t.need(ctx, line)
		return err
	})
	return values, err
}

func (t task) act(ctx Context, verb, label string) (values []string, err error) {
	wait, nothing := Line{"wait_for": label}, func(Context) error { return nil }
	number, _ := strconv.Atoi(label)
	inner := "need"
	if strings.HasPrefix(verb, "call-") {
		inner = "call"
	}
	switch verb {
	case "step":
		return nil, t.recordedStep(ctx, label, nothing)
	case "hold":
		return nil, t.awaitRelease(ctx)
	case "fail":
		return nil, t.checkReleased(false)
	case "trip":
		if t.count("start") == number {
			return nil, errors.New("tripped")
		}
	case "bill", "deny":
		return nil, t.recordedStep(ctx, label, func(Context) error { return t.checkReleased(verb == "deny") })
	case "work":
		return nil, t.recordedStep(ctx, label, t.awaitRelease)
	case "say":
		return []string{label}, nil
	case "big":
		return []string{strings.Repeat("x", number)}, nil
	case "sleep":
		_, err = Ask[any](ctx, Line{"sleep": label, "timeout": t.timeout()})
	case "wait":
		return orTimeout(t.need(ctx, wait))
	case "need":
		return t.need(ctx, wait)
	case "round":
		return orTimeout(t.need(ctx, Line{"wait_for": label, "signal": "message"}))
	case "peek":
		return orTimeout(t.need(ctx, Line{"wait_for": label, "signal": "message", "timeout": 0}))
	case "catch", "call-catch":
		if values, err = t.act(ctx, inner, label); err != nil {
			t.awaitRelease(ctx)
			t.recordedStep(ctx, "undo", nothing)
			return nil, returned{"caught"}
		}
	case "try":
		if step(ctx, label, func(Context) error { return t.charge(label) }) == nil {
			return nil, returned{label}
		}
	case "decide":
		_, err = Ask(ctx, Line{"step": label}, func(Context) (bool, error) { return t.charge(label) == nil, nil })
	case "ask":
		if label != "nap" {
			return t.beside(ctx, wait, func() error { return t.charge("slow") })
		}
		_, err = t.beside(ctx, Line{"sleep": label}, func() error { return t.charge("slow") })
	case "beside":
		return t.beside(ctx, wait, func() error {
			if t.has("fail") {
				return &Error{Text: "slow failed", Final: true}
			}
			return nil
		})
	case "inside", "call-inside":
		return Ask(ctx, Line{"step": "outer"}, func(ctx Context) ([]string, error) { return t.act(ctx, inner, label) })
	case "both", "call-both":
		return nil, together(
			func() error { _, err := t.act(ctx, inner, label); return err },
			func() error { _, err := t.act(ctx, inner, "other"); return err })
	case "call":
		return t.call(ctx, label)
	case "settle":
		return t.settle(ctx, label)
	case "rescue":
		values, err = orTimeout(t.call(ctx, label))
		if known := new(Error); errors.As(err, &known) && known.Child != "" {
			text := fmt.Sprintf("child %s is %s: %s", known.Child, known.Status, known.Text)
			return []string{"failed"}, os.WriteFile(t.Name+".error", []byte(text), 0o600)
		}
	default:
		return nil, &Error{Text: "unknown action " + verb, Final: true}
	}
	return values, err
}

func (t task) waits(ctx Context) (any, error) {
	appendLine(t.Name+".ids", t.job.ID)
	t.record("start")
	defer t.record("finally")
	Send(ctx, Line{"log": "started"})
	if deployed, err := os.ReadFile(t.Name + ".actions"); err == nil {
		t.Actions = strings.Fields(string(deployed))
	}
	all := []string{}
	for _, action := range t.Actions {
		verb, label, _ := strings.Cut(action, ":")
		values, err := t.act(ctx, verb, label)
		if result, ok := err.(returned); ok {
			return []string(result), nil
		} else if err != nil {
			return nil, err
		}
		all = append(all, values...)
	}
	return all, nil
}
