package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// An outcome is what became of one program, or of the data.
type outcome string

const (
	notRun  outcome = ""
	ok      outcome = "ok"
	refused outcome = "refused" // the newcomer failed before it had read or written anything
	died    outcome = "died"    // any other failure with an error or a signal
	hang    outcome = "hang"
	wrong   outcome = "wrong"  // a wrong result without an error
	damage  outcome = "damage" // the last check failed
)

// severity has few levels, because chance decides whether a program on broken data dies or hangs.
var severity = map[outcome]int{refused: 1, died: 2, hang: 2, wrong: 3, damage: 3}

func (o outcome) harmful() bool { return severity[o] > severity[refused] }

// A part is an outcome, with the program's last words unless it is ok.
type part struct {
	Outcome outcome
	Why     string `json:",omitempty"`
}

// A result is what one cell did on one build.
type result struct {
	First, Newcomer, Data part
	CPU                   time.Duration `json:",omitempty"` // of a program alone and of the daemons
	Elapsed               time.Duration
}

var partNames = [...]string{"first", "newcomer", "data"}

func (r result) parts() []part { return []part{r.First, r.Newcomer, r.Data} }

func (r result) harmful() bool {
	return slices.ContainsFunc(r.parts(), func(p part) bool { return p.Outcome.harmful() })
}

func (r result) right() bool { return !r.harmful() && r.Newcomer.Outcome != refused }

func (r result) String() string {
	var texts []string
	for i, p := range r.parts() {
		if p.Outcome != ok && p.Outcome != notRun {
			texts = append(texts, fmt.Sprintf("%s: %s [%s]", partNames[i], p.Outcome, p.Why))
		}
	}
	if texts == nil {
		return string(ok)
	}
	return strings.Join(texts, ", ")
}

// A verdict compares a cell on the new build with the same on a release. The values are ordered by their weight.
type verdict int

const (
	fine           verdict = iota
	stillHarmful           // but no worse than on the release
	refusedAsKnown         // the release was right, but the row is unsafe
	newlyRefused
	worse
)

func (v verdict) fails() bool { return v >= newlyRefused }

func (v verdict) String() string {
	return [...]string{
		"fine", "harmful, as on a release", "refused, because the row is unsafe",
		"FAIL: refused, though a release was right", "FAIL: worse than on a release",
	}[v]
}

// judge passes a new build that is right, or that refuses only unsafe rows, whatever the release's luck.
func judge(c cell, release, now result) verdict {
	// No release excuses a failure without a newcomer. A driver that is broken everywhere would pass otherwise.
	if c.company == alone && now.harmful() || now.Newcomer.Outcome == notRun && now.First.Outcome.harmful() {
		return worse
	}
	if c.row.unsafe != "" && release.harmful() && now.harmful() {
		return stillHarmful // chance decides whom it hits, and how
	}
	before := release.parts()
	for i, p := range now.parts() {
		if p.Outcome.harmful() && severity[p.Outcome] > severity[before[i].Outcome] {
			return worse
		}
	}
	switch {
	case now.harmful():
		return stillHarmful
	case now.right() || !release.right():
		return fine
	case c.row.unsafe != "" && !c.place.sharesMemory():
		return refusedAsKnown
	}
	return newlyRefused
}

// costLimit is the ratio of processor times above which the report marks a program.
const costLimit = 1.5

// costRatio returns 0 unless both builds have done all the work.
func costRatio(release, now result) float64 {
	if release.CPU <= 0 || release.First.Outcome != ok || now.First.Outcome != ok {
		return 0
	}
	return float64(now.CPU) / float64(release.CPU)
}
