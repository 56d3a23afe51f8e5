// Package browser drives a headless Chromium for tests, by the DevTools protocol over a pipe.
// The browser resolves no names, so that it reaches nothing but loopback.
package browser

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"
)

// answerWithin is generous: the browser shares the CPUs with whole clusters.
const answerWithin = 90 * time.Second

// Page is one tab. Its methods fail the test, and are called from the test's goroutine.
type Page struct {
	t        testing.TB
	commands *os.File
	answers  *os.File
	reader   *bufio.Reader
	session  string
	lastID   int
	problems []string
}

// Start runs a browser until the test ends.
func Start(t testing.TB) *Page {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("%v: run deploy/setup.sh browser", err)
	}
	profile, err := os.MkdirTemp("", "quorate-chromium-")
	must(t, err)
	args := []string{"--headless", "--remote-debugging-pipe", "--user-data-dir=" + profile, "--disable-gpu", "--disable-dev-shm-usage",
		"--no-first-run", "--hide-scrollbars", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic",
		"--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // it does not start as root otherwise
	}
	theirCommands, commands, err := os.Pipe()
	must(t, err)
	answers, theirAnswers, err := os.Pipe()
	must(t, err)
	cmd := exec.Command(program, append(args, "about:blank")...)
	cmd.ExtraFiles = []*os.File{theirCommands, theirAnswers}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, cmd.Start())
	theirCommands.Close()
	theirAnswers.Close()
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		commands.Close()
		answers.Close()
		os.RemoveAll(profile)
	})

	p := &Page{t: t, commands: commands, answers: answers, reader: bufio.NewReader(answers)}
	var target struct{ TargetID, SessionID string }
	p.call("Target.createTarget", params{"url": "about:blank"}, &target)
	p.call("Target.attachToTarget", params{"targetId": target.TargetID, "flatten": true}, &target)
	p.session = target.SessionID
	p.call("Runtime.enable", nil, nil)
	p.call("Log.enable", nil, nil)
	p.call("Emulation.setFocusEmulationEnabled", params{"enabled": true}, nil)
	p.Resize(1360, 900)
	return p
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type params map[string]any

// call sends a command and decodes its result. It notes the problems that the page reports meanwhile.
func (p *Page) call(method string, with params, result any) {
	p.t.Helper()
	p.lastID++
	request, err := json.Marshal(struct {
		ID        int    `json:"id"`
		Method    string `json:"method"`
		Params    params `json:"params,omitempty"`
		SessionID string `json:"sessionId,omitempty"`
	}{p.lastID, method, with, p.session})
	must(p.t, err)
	_, err = p.commands.Write(append(request, 0))
	must(p.t, errors.Join(err, p.answers.SetReadDeadline(time.Now().Add(answerWithin))))
	for {
		text, err := p.reader.ReadBytes(0)
		if err != nil {
			p.t.Fatalf("chromium, %s: %v", method, err)
		}
		var message struct {
			ID                    int
			Method                string
			Params, Result, Error json.RawMessage
		}
		must(p.t, json.Unmarshal(text[:len(text)-1], &message))
		switch {
		case slices.Contains([]string{"Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded"}, message.Method):
			p.problems = append(p.problems, string(message.Params))
		case message.ID != p.lastID:
		case message.Error != nil:
			p.t.Fatalf("chromium, %s: %s", method, message.Error)
		case result != nil:
			must(p.t, json.Unmarshal(message.Result, result))
			return
		default:
			return
		}
	}
}

// Open goes to a URL.
func (p *Page) Open(url string) {
	p.t.Helper()
	p.call("Page.navigate", params{"url": url}, nil)
}

// Reload loads the page again, and returns when the old one has gone.
func (p *Page) Reload() {
	p.t.Helper()
	p.Eval("window.beforeReload = true")
	p.call("Page.reload", nil, nil)
	p.Await("'beforeReload' in window", "false")
}

// Text returns an expression for the text of the first element that a selector matches.
func Text(selector string) string {
	return fmt.Sprintf("document.querySelector(%q)?.textContent", selector)
}

// AwaitText returns when the first element that a selector matches has a text with these words.
func (p *Page) AwaitText(selector, words string) {
	p.t.Helper()
	p.Await(fmt.Sprintf("%s?.includes(%q)", Text(selector), words), "true")
}

// Eval returns the value of a JavaScript expression as text, or the exception that it threw.
func (p *Page) Eval(expression string) string {
	p.t.Helper()
	var r struct {
		Result struct {
			Value       any
			Description string
		}
	}
	p.call("Runtime.evaluate", params{"expression": expression, "returnByValue": true, "awaitPromise": true}, &r)
	if r.Result.Value == nil {
		return r.Result.Description
	}
	return fmt.Sprint(r.Result.Value)
}

// Await returns when an expression has a value.
func (p *Page) Await(expression, want string) {
	p.t.Helper()
	deadline := time.Now().Add(answerWithin)
	for got := p.Eval(expression); got != want; got = p.Eval(expression) {
		if time.Now().After(deadline) {
			p.t.Fatalf("%s is %q, want %q\nlogged: %s\npage:\n%.3000s", expression, got, want, p.problems, p.Eval("document.body.innerText"))
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// Press presses and releases the key "Tab" or "Enter".
func (p *Page) Press(key string) {
	p.t.Helper()
	code := map[string]int{"Tab": '\t', "Enter": '\r'}[key]
	p.call("Input.dispatchKeyEvent", params{"type": "keyDown", "key": key, "windowsVirtualKeyCode": code, "text": string(rune(code))}, nil)
	p.call("Input.dispatchKeyEvent", params{"type": "keyUp", "key": key, "windowsVirtualKeyCode": code}, nil)
}

// centre scrolls to the first element that a selector matches, and returns its place in the window.
func (p *Page) centre(selector string) params {
	p.t.Helper()
	var at params
	must(p.t, json.Unmarshal([]byte(p.Eval(fmt.Sprintf(`{
		const element = document.querySelector(%q);
		element.scrollIntoView({block: 'center'});
		const box = element.getBoundingClientRect();
		JSON.stringify({x: box.x + box.width / 2, y: box.y + box.height / 2});
	}`, selector))), &at))
	return at
}

// Point moves the mouse to the first element that a selector matches.
func (p *Page) Point(selector string) {
	p.t.Helper()
	at := p.centre(selector)
	p.call("Input.dispatchMouseEvent", params{"type": "mouseMoved", "x": at["x"], "y": at["y"]}, nil)
}

// Tap makes the screen a touch screen, and touches the first element that a selector matches.
func (p *Page) Tap(selector string) {
	p.t.Helper()
	p.call("Emulation.setTouchEmulationEnabled", params{"enabled": true}, nil)
	p.call("Input.dispatchTouchEvent", params{"type": "touchStart", "touchPoints": []params{p.centre(selector)}}, nil)
	p.call("Input.dispatchTouchEvent", params{"type": "touchEnd", "touchPoints": []params{}}, nil)
}

// Type enters text into the element that has the focus.
func (p *Page) Type(text string) {
	p.t.Helper()
	p.call("Input.insertText", params{"text": text}, nil)
}

// Resize sets the size of the window.
func (p *Page) Resize(width, height int) {
	p.t.Helper()
	p.call("Emulation.setDeviceMetricsOverride", params{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// Prefer sets the system's colour scheme, "light" or "dark".
func (p *Page) Prefer(scheme string) {
	p.t.Helper()
	p.call("Emulation.setEmulatedMedia", params{"features": []params{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// Screenshot writes the window to a PNG file.
func (p *Page) Screenshot(file string) {
	p.t.Helper()
	var r struct{ Data []byte }
	p.call("Page.captureScreenshot", nil, &r)
	must(p.t, os.WriteFile(file, r.Data, 0o644))
}

// Logged returns all that the page has logged or thrown, and the requests that failed or that
// its Content-Security-Policy refused.
func (p *Page) Logged() []string {
	p.t.Helper()
	p.Eval("0") // reads what has arrived
	return p.problems
}
