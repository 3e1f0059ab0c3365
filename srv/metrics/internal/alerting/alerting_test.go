package alerting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

var hook = []receiver{{id: "hook"}}

// A clockedLedger has a clock that the test moves.
type clockedLedger struct {
	ledger
	at     time.Time
	repeat bool
}

func newLedger(author uint64) *clockedLedger {
	l := &clockedLedger{at: time.Unix(1000, 0)}
	l.ledger = ledger{now: func() time.Time { return l.at }, author: author}
	return l
}

// find applies a finding a second after the last one.
func (l *clockedLedger) find(f finding, partial bool, names ...string) {
	l.at = l.at.Add(time.Second)
	f.at, f.unknown = l.at, func(*dcpb.AlertingAlert) bool { return partial }
	for _, name := range names {
		f.found = append(f.found, &dcpb.AlertingAlert{Labels: map[string]string{"alertname": name}})
	}
	l.apply(f, hook)
	l.sweep(hook)
}

// take returns the news of a receiver, and marks them as told.
func (l *clockedLedger) take(receiver string) string {
	var words []string
	for _, e := range l.events(receiver, l.repeat) {
		words = append(words, e.alert.Labels["alertname"]+" "+e.told.String())
		l.tell(receiver, []event{e})
	}
	return strings.Join(words, ", ")
}

func TestAPartialAnswerEndsNothing(t *testing.T) {
	l, rule := newLedger(1), finding{hold: 2 * time.Second, keepFiringFor: 2 * time.Second}
	for i, step := range []struct {
		partial     bool
		found, want string
	}{
		{false, "a", ""},
		{true, "", ""},
		{true, "", ""}, // it stays pending, and does not fire unseen
		{true, "a", "a FIRING"},
		{false, "", ""},
		{true, "", ""},
		{true, "", ""},
		{true, "", ""},
		{false, "", ""},
		{false, "", ""},
		{false, "", "a RESOLVED"},
		{false, "a", ""},
		{false, "", ""},
		{false, "a", ""},
		{false, "a", ""},
		{false, "a", "a FIRING"},
	} {
		l.find(rule, step.partial, strings.Fields(step.found)...)
		if got := l.take("hook"); got != step.want {
			t.Fatalf("step %d: got %q, want %q", i, got, step.want)
		}
	}
}

func TestAReceiverThatWasDownHearsOfAllAndANewOneOfWhatFires(t *testing.T) {
	l := newLedger(1)
	l.find(finding{}, false, "a", "b")
	l.find(finding{}, false, "a")
	if got, want := l.take("hook"), "a FIRING, b FIRING, b RESOLVED"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := l.take("new"), "a FIRING"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	l.at = l.at.Add(KeepEnded)
	if l.find(finding{}, false, "a"); len(l.alerts) != 1 {
		t.Errorf("a day later there are %v", l.alerts)
	}
}

func TestAlertmanagerHearsAgainOfWhatFiresOrHasJustEnded(t *testing.T) {
	l := newLedger(1)
	l.find(finding{}, false, "again", "ended")
	l.find(finding{}, false)
	l.find(finding{}, false, "again")
	l.take("hook")
	l.repeat = true
	if got, want := l.take("hook"), "ended RESOLVED, again FIRING"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	l.at = l.at.Add(validity)
	if got, want := l.take("hook"), "again FIRING"; got != want {
		t.Errorf("later: got %q, want %q", got, want)
	}
}

func TestTheAlertsOfTwoEvaluatorsAllEnd(t *testing.T) {
	stays, yields := newLedger(1), newLedger(2)
	stays.find(finding{}, false, "both")
	yields.at = yields.at.Add(time.Minute)
	yields.find(finding{}, false, "both", "only")
	stays.take("hook")
	yields.take("hook")
	state := func() *dcpb.AlertingState {
		return &dcpb.AlertingState{ChangedMs: stays.changed, Author: 1, Alerts: slices.Clone(stays.alerts)}
	}
	old := yields.ledger
	old.alerts = []*dcpb.AlertingAlert{proto.CloneOf(yields.alerts[1])}
	stays.merge(yields.replace(state()))
	stays.find(finding{}, false)
	if got, want := stays.take("hook"), "both RESOLVED, only RESOLVED"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if back := old.replace(state()); len(back) > 0 {
		t.Errorf("a node with an old state brings back %v", back)
	}
}

func TestTheAlertsOfALongPartitionEnd(t *testing.T) {
	l := newLedger(2)
	l.find(finding{}, false, "node-down")
	l.at = l.at.Add(2 * KeepEnded)
	s := &Service{ledger: l.ledger, stepDown: func() {}}
	s.yieldLocked()
	if unknown := s.ledger.replace(&dcpb.AlertingState{ChangedMs: l.at.UnixMilli(), Author: 1}); len(unknown) != 1 {
		t.Errorf("the evaluator that yields hands over %v", unknown)
	}
}

func TestAlertsFollowAClockThatIsSetBack(t *testing.T) {
	l := newLedger(1)
	l.find(finding{}, false, "a")
	before := l.changed
	l.at = l.at.Add(-10 * time.Minute)
	l.find(finding{}, false, "a", "b")
	if fired := l.alerts[1].FiredMs; fired != l.at.UnixMilli() || l.changed <= before {
		t.Errorf("at %d an alert starts at %d, and the state goes from %d to %d",
			l.at.UnixMilli(), fired, before, l.changed)
	}
}

func TestUsersCannotCrowdOutAdministrators(t *testing.T) {
	var files []*dcpb.AlertingFile
	add := func(owner Owner, rules uint32) error {
		with := append(files, &dcpb.AlertingFile{Owner: owner.UID, Admin: owner.Admin, Rules: rules})
		err := checkQuotas(with, owner)
		if err == nil {
			files = with
		}
		return err
	}
	if err := add(Owner{UID: 1}, 101); !errors.Is(err, dc.TooLarge) || !strings.Contains(err.Error(), "one user") {
		t.Errorf("too many rules of one user: %v", err)
	}
	for uid := range uint32(11) {
		if err := add(Owner{UID: 1 + uid}, 100); (err != nil) != (uid == 10) {
			t.Errorf("user %d: %v", uid, err)
		}
	}
	if err := add(Owner{Admin: true}, 1000); err != nil {
		t.Error(err)
	}
}

func TestAnAlertIsOneLineWithThreeWordsFirst(t *testing.T) {
	got := Describe("f", map[string]string{"alertname": "Too slow", "severity": "page", "path": "a b\n", "job": "x"},
		map[string]string{"summary": "one\ntwo", "description": "three\x1b", "runbook_url": "https://wiki/x"})
	want := Line{"page", `"Too\x20slow"`, `job=x,path="a\x20b\n"`, "one two; three", "https://wiki/x"}
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for name := range withPlainNames(map[string]string{"a.b": "", "a:b": "", "1": ""}) {
		if !model.LegacyValidation.IsValidLabelName(name) {
			t.Errorf("an old Alertmanager would refuse the label %s", name)
		}
	}
}

func TestReceivers(t *testing.T) {
	got, err := parseReceivers([]byte("\ufeff# pager\r\nalertmanager http://u:p@am:9093/prefix/\r\n\n" +
		"webhook https://h/x?k=1 # chat\nalertmanager http://u:p@am:9093/prefix/api/v2/alerts\n"))
	if err != nil || len(got) != 2 || got[0].url != "http://u:p@am:9093/prefix/api/v2/alerts" || got[1].line != 4 {
		t.Errorf("got %v, %v", got, err)
	}
	for _, line := range []string{
		"mail secret", "webhook", "webhook secret", "webhook ftp://secret", "webhook http://secret/%",
	} {
		err := CheckNotify(fmt.Appendf(nil, "\n%s\n", line))
		if err == nil || !strings.Contains(err.Error(), "line 2: ") || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func FuzzReceivers(f *testing.F) {
	f.Add("webhook https://h/x?k=1 # chat\nalertmanager http://am:9093")
	f.Fuzz(func(t *testing.T, text string) {
		receivers, _ := parseReceivers([]byte(text))
		for _, r := range receivers {
			if !strings.HasPrefix(r.url, "http://") && !strings.HasPrefix(r.url, "https://") {
				t.Errorf("%q gives the URL %q", text, r.url)
			}
		}
	})
}
