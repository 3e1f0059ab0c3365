package ctl

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// progressAfter is how long a command runs before it shows its progress.
const progressAfter = time.Second

// A progressLine shows on a terminal how much of some work is done, and how long the rest should take. It does nothing
// if standard error is not a terminal. It is not safe for concurrent use.
type progressLine struct {
	env   *Env
	began time.Time
	drawn time.Time // zero while the line is not on the screen
	base  int       // what was done before began, which says nothing about the rate
}

func newProgressLine(env *Env) *progressLine { return &progressLine{env: env, began: time.Now()} }

// show draws the line, with detail after the counts. It may be called at any rate.
func (p *progressLine) show(done, total int, detail string) {
	if now := time.Now(); now.Sub(p.began) >= progressAfter && now.Sub(p.drawn) >= lookEvery/2 {
		p.drawn = now
		p.env.showLine(progressBar(done, total) + " " + detail + estimate(done-p.base, total-done, now.Sub(p.began)))
	}
}

// clear removes the line. Call it before printing anything else, and at the end.
func (p *progressLine) clear() {
	if !p.drawn.IsZero() {
		p.drawn = time.Time{}
		p.env.showLine("")
	}
}

// lineScreen is screen, but assumes 80 columns for a terminal that has no size, such as a serial console.
func lineScreen(w io.Writer) *unix.Winsize {
	if f, ok := w.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil {
			return &unix.Winsize{Col: cmp.Or(size.Col, 80)}
		}
	}
	return nil
}

func progressBar(done, total int) string {
	const width = 20
	return fmt.Sprintf("[%-*s] %d/%d", width, strings.Repeat("#", width*min(done, total)/max(1, total)), done, total)
}

// estimate assumes that the rest goes at the average rate so far.
func estimate(done, left int, took time.Duration) string {
	if done <= 0 || left <= 0 {
		return ""
	}
	rest := took / time.Duration(done) * time.Duration(left)
	return fmt.Sprintf(", ETA %v", max(time.Second, rest.Round(time.Second)))
}
