package same

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const manualPage = "../../docs/after-a-restore.md"

// An event is a word in the manual's column "After".
type event string

const (
	restore     event = "restore"
	recovery    event = "recovery"
	replacement event = "replacement"
	upgrade     event = "upgrade"
	oldBackup   event = "old-backup"
)

// An excuse allows the facts that match a pattern to differ.
type excuse struct {
	row     string // its first cell in the manual
	events  []event
	pattern string
}

// manualExcuses reads the rows of the manual's table: subject, events, explanation and patterns.
func manualExcuses(t *testing.T) (all []excuse) {
	page, err := os.ReadFile(manualPage)
	must(t, err)
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, "|")
		if len(cells) != 6 || !strings.Contains(cells[4], "`") {
			continue
		}
		var events []event
		for word := range strings.SplitSeq(cells[2], ",") {
			events = append(events, event(strings.TrimSpace(word)))
			if !slices.Contains([]event{restore, recovery, replacement, upgrade, oldBackup}, events[len(events)-1]) {
				t.Fatalf("%s: %q is no event", manualPage, word)
			}
		}
		for _, quoted := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(cells[4], -1) {
			all = append(all, excuse{strings.TrimSpace(cells[1]), events, quoted[1]})
		}
	}
	if len(all) == 0 {
		t.Fatalf("%s has no table of differences", manualPage)
	}
	return all
}

// runningExcuses are for what changes in a cluster to which nothing happens.
func runningExcuses(t *testing.T) (all []excuse) {
	text, err := os.ReadFile("testdata/running.txt")
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			all = append(all, excuse{pattern: line})
		}
	}
	return all
}

// A difference is a fact that two pictures do not have in common.
type difference struct {
	key, before, after string
}

const absent = "(absent)"

func differences(before, after picture) (all []difference) {
	both := maps.Clone(before)
	maps.Copy(both, after)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		if d := (difference{key, before.value(key), after.value(key)}); d.before != d.after {
			all = append(all, d)
		}
	}
	return all
}

func (p picture) value(key string) string {
	if value, ok := p[key]; ok {
		return value
	}
	return absent
}

// liveJobs returns the jobs that have not ended.
func (p picture) liveJobs() (names []string) {
	for key, value := range p {
		if m := phaseKey.FindStringSubmatch(key); m != nil && !slices.Contains(endedPhases, value) {
			names = append(names, regexp.QuoteMeta(m[1]))
		}
	}
	return names
}

var (
	phaseKey    = regexp.MustCompile(`^job ls:(.*)\.phase$`)
	endedPhases = []string{"succeeded", "failed", "stopped"}
)

// matcher compiles a pattern as the manual describes it.
func (e excuse) matcher(liveJobs []string) func(difference) bool {
	pattern, onlyAdded := strings.CutPrefix(e.pattern, "+")
	if !strings.Contains(pattern, ":") {
		pattern += ":*"
	}
	pattern = strings.NewReplacer(`\*`, ".*", `\{`, "(?:", ",", "|", `\}`, ")",
		"LIVE", "(?:"+strings.Join(liveJobs, "|")+")").Replace(regexp.QuoteMeta(pattern))
	re := regexp.MustCompile(`(?s)^` + pattern + `$`)
	return func(d difference) bool { return (d.before == absent || !onlyAdded) && re.MatchString(d.key) }
}

// compare returns the differences that nothing excuses, and the excuses that have matched one. The first excuse that
// matches takes a difference.
func compare(before, after picture, excuses []excuse) (left []difference, used []excuse) {
	left, live := differences(before, after), before.liveJobs()
	for _, e := range excuses {
		n := len(left)
		if left = slices.DeleteFunc(left, e.matcher(live)); len(left) < n {
			used = append(used, e)
		}
	}
	return left, used
}

func asError(all []difference) error {
	if len(all) == 0 {
		return nil
	}
	const most = 100
	var b strings.Builder
	for _, d := range all[:min(len(all), most)] {
		fmt.Fprintf(&b, "%.200s: was %.150q, is %.150q\n", d.key, d.before, d.after)
	}
	return fmt.Errorf("%d facts differ:\n%s", len(all), &b)
}

func TestPatternsExcuseOnlyWhatTheyName(t *testing.T) {
	before := picture{"job ls:web.phase": "running", "job ls:done.phase": "succeeded"}
	for _, tc := range []struct {
		pattern, key, was string
		want              bool
	}{
		{"/dc/a", "/dc/a:mode", "1", true},
		{"/dc/a", "/dc/a/b:mode", "1", false},
		{"/dc/a:{id,ended}", "/dc/a:id", "1", true},
		{"/dc/a:{id,ended}", "/dc/a:uid", "1", false},
		{"/dc/*/stat.json:id", "/dc/a/b/stat.json:id", "1", true},
		{"/dc/jobs/LIVE/ps", "/dc/jobs/web/ps:0.pid", "1", true},
		{"/dc/jobs/LIVE/ps", "/dc/jobs/done/ps:0.pid", "1", false},
		{"+/dc/log/all", "/dc/log/all:line a", absent, true},
		{"+/dc/log/all", "/dc/log/all:line a", "present", false},
	} {
		matches := excuse{pattern: tc.pattern}.matcher(before.liveJobs())
		if got := matches(difference{tc.key, tc.was, "2"}); got != tc.want {
			t.Errorf("%s matches %s, which was %s: got %v", tc.pattern, tc.key, tc.was, got)
		}
	}
}
