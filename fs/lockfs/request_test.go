package lockfs

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func wantInvalid(t *testing.T, input string, err error, text string) {
	t.Helper()
	if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), text) {
		t.Errorf("%q: got %v, want an invalid argument that says %s", input, err, text)
	}
}

func TestFalseConditionsAreEvaluated(t *testing.T) {
	got, err := parseTxn([]byte("\uFEFF" + `{"if":[{"path":"a","present":false},{"key":"/b","absent":false,"value64":""}],` +
		`"do":[{"put":"a","value":""}],"else":null}` + "\r\n"))
	want := client.LockTxn{
		If:   []client.LockCondition{{Path: "a", Absent: true}, {Path: "b", Present: true, Value: &[]byte{}}},
		Then: []client.LockOp{{Verb: client.LockPutOp, Path: "a", Value: []byte{}}},
		Else: []client.LockOp{},
	}
	if diff := cmp.Diff(got, want); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}

var refusedTxns = map[string]string{
	`{"if":[{"path":"a"}]}`:                             "says nothing",
	`{"if":[{"path":"a","key":"b","present":true}]}`:    `"path" and "key"`,
	`{"if":[{"path":"a","present":true,"fence":null}]}`: `"fence" in "if" item 1 is null`,
	`{"if":[{"path":"a","present":false,"version":3}]}`: "can never hold",
	`{"if":[{"path":"a","version":1,"Version":2}]}`:     `duplicate field "Version"`,
	`{"do":[{"put":"a"}]}`:                              `"put" needs a "value"`,
	`{"do":[{"put":"a","value":"","value64":""}]}`:      `"value" and "value64"`,
	`{"do":[{"put":"a","value":"\udc00"}]}`:             "surrogate",
	`{"do":[{"delete":"a","value":"v"}]}`:               `"delete" takes no "value"`,
	`{"do":[{"get":"a","list":"b"}]}`:                   `"get" and "list"`,
	`{"do":[{"get":"a","after":"b"}]}`:                  `"get" takes no "limit" or "after"`,
	`{"else":[{"list":"d","limit":0}]}`:                 `"else" item 1: "limit" must be 1 or more`,
	`{"do":[{"list":"d","limit":4294967296}]}`:          `"limit" in "do" item 1 must be`,
	`{"do":[{"delete":"a"}]}],"if":[{"path":"a"}]}`:     "after top-level value",
}

func TestTransactionsAreRefusedByName(t *testing.T) {
	for request, want := range refusedTxns {
		_, err := parseTxn([]byte(request))
		wantInvalid(t, request, err, want)
	}
}

func TestWatchWords(t *testing.T) {
	for request, want := range map[string]client.LockWatch{
		"":                                  {Path: "d", Recursive: true},
		"recursive=false before=false":      {Path: "d"},
		"\uFEFFpath=a\r\nfrom=2 before\r\n": {Path: "d/a", From: 2, Before: true},
		`recursive path="/a b/"`:            {Path: "d/a b", Recursive: true},
	} {
		if got, err := parseWatch("d", request); err != nil || got.LockWatch != want {
			t.Errorf("%q: got %+v, %v; want %+v", request, got.LockWatch, err, want)
		}
	}
	for request, want := range map[string]string{
		"path": "path needs a value", "path=a path=b": "path is given twice", "path=../a": "path=", "from=0": "from=",
		"before format=text": "before can only be used",
	} {
		_, err := parseWatch("d", request)
		wantInvalid(t, request, err, want)
	}
}

func FuzzRequests(f *testing.F) {
	f.Add(`path="a b" from=1 recursive`)
	for request := range refusedTxns {
		f.Add(request)
	}
	f.Fuzz(func(t *testing.T, request string) {
		if _, err := parseWatch("d", request); err != nil {
			wantInvalid(t, request, err, "")
		}
		x, err := parseTxn([]byte(request))
		if err != nil {
			wantInvalid(t, request, err, "")
		}
		for _, c := range x.If {
			if c == (client.LockCondition{Path: c.Path}) {
				t.Errorf("the condition on %q tests nothing", c.Path)
			}
		}
	})
}
