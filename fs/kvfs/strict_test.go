package kvfs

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

func TestConditionsAreEvaluated(t *testing.T) {
	for tests, want := range map[string]client.KVCondition{
		`"present":false`:               {Absent: true},
		`"absent":false`:                {Present: true},
		`"absent":true,"present":false`: {Absent: true},
		`"absent":true,"version":0`:     {Absent: true, Version: new(dc.Revision(0))},
		`"Version":3,"value":""`:        {Version: new(dc.Revision(3)), Value: []byte{}},
	} {
		want.Key = "k"
		x, _, err := parseTxn([]byte("\uFEFF" + `{"if":[{"key":"k",` + tests + `}],"else":null}` + "\r\n"))
		if diff := cmp.Diff(x.If, []client.KVCondition{want}); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", tests, err, diff)
		}
	}
}

var refusedTxns = map[string]string{
	`{"if":[{"key":"k"}]}`:                                `needs "version"`,
	`{"if":[{"table":"","key":"k","absent":true}]}`:       `"table" must be a name`,
	`{"do":[{"table":"/dc/kv/t","get":"k"}]}`:             `"table" must be a name`,
	`{"if":[{"absent":true}]}`:                            `"key" must name a row`,
	`{"if":[{"key":"k","version":null}]}`:                 `"version" in "if" item 1 is null`,
	`{"if":[{"key":"k","version":-1}]}`:                   `"version" in "if" item 1 must be`,
	`{"if":[{"key":"k","absent":true,"present":true}]}`:   "contradict",
	`{"if":[{"key":"k","absent":false,"present":false}]}`: "contradict",
	`{"if":[{"key":"k","present":false,"value":"v"}]}`:    "can never hold",
	`{"if":[{"key":"k","present":true,"version":0}]}`:     "can never hold",
	`{"if":[{"key":"k","absent":true}],"IF":[]}`:          `duplicate field "IF"`,
	`{"fence":null}`:                                      `"fence" is null`,
	`{"do":[{"put":"k"}]}`:                                `"put" needs a "value"`,
	`{"else":[{"add":"n"},{"append":"k"}]}`:               `"else" item 2: "append" needs a "value"`,
	`{"do":[{"put":"k","value":"v","delete":""}]}`:        `"put" and "delete"`,
	`{"do":[{"put":"k","value":"v","by":1}]}`:             `"put" takes no "by"`,
	`{"do":[{"add":"n","value":"5"}]}`:                    `"add" takes no "value"`,
	`{"do":[{"add":"n","by":9223372036854775808}]}`:       `"by" in "do" item 1 must be`,
	`{"do":[{"delete":"k","value":"v"}]}`:                 `"delete" takes no "value"`,
	`{"do":[{"delete":""}]}`:                              `"delete" must name a row`,
	`{"base64":true,"do":[{"put":"AA==","value":"!"}]}`:   `"value": illegal base64`,
	`{"do":[{"add":"a"}]} {"do":[{"add":"b"}]}`:           "after top-level value",
}

func TestTransactionsAreRefusedByName(t *testing.T) {
	for request, want := range refusedTxns {
		_, _, err := parseTxn([]byte(request))
		wantInvalid(t, request, err, want)
	}
}

func TestScanWordsAreEvaluated(t *testing.T) {
	for request, want := range map[string]client.KVScan{
		"reverse=false keys-only=true":         {KeysOnly: true},
		"\uFEFFprefix=a\r\nrange=b/-\r\n":      {Prefix: "a", Start: "b"},
		`prefix=user/"a b" from=` + "\xff":     {Prefix: "user/a b", From: "\xff"},
		`at=5 after=a resume at=5 after="b c"`: {At: 5, After: "b c"},
	} {
		if got, err := parseScan([]byte(request)); err != nil || got.KVScan != want {
			t.Errorf("%q: got %+v, %v; want %+v", request, got.KVScan, err, want)
		}
	}
}

func TestScansAndWatchesAreRefusedByName(t *testing.T) {
	for request, want := range map[string]string{
		"limit=0": "limit=", "prefix": "prefix needs a value", "after=a after=b": "after is given twice",
		"at=0": "at=", "match=\xff": "match=", "range=\"\xff\"/-": "range=", `match="a":"b"`: "closing quote",
	} {
		_, err := parseScan([]byte(request))
		wantInvalid(t, request, err, want)
	}
	for request, want := range map[string]string{
		"prefix=a prefix=b": "prefix is given twice", "progress=5s": "progress=", "from=1 after": "after needs a value",
	} {
		_, err := parseWatch([]byte(request))
		wantInvalid(t, request, err, want)
	}
}

func TestLinesAsPeopleSaveThemGiveTheSameRow(t *testing.T) {
	for _, line := range []string{
		"k\tv\r\n", "\uFEFFk\tv", "k\tv\r\r\n", "\uFEFF{\"key\":\"k\",\"value\":\"v\"}\r\n", "\t{\"Key\":\t\"k\",\"Value\":\"v\"}",
		`{"revision":7,"op":"put","key64":"aw==","value":"v"}`,
	} {
		if got, err := parseLine([]byte(line)); err != nil || got.Key != "k" || string(got.Value) != "v" {
			t.Errorf("%q: got %+v, %v", line, got, err)
		}
	}
}

var refusedLines = map[string]string{
	`{"key":"k"}`:                              `no "value"`,
	`{"value":"v"}`:                            `no "key"`,
	`{"key":"k","val":"v"}`:                    `unknown field "val"`,
	`{"key":"k","value":null}`:                 `"value" is null`,
	`{"key":"k","value":{}}`:                   `"value" must be a string`,
	`{"key":"k","value":"","value64":"AA=="}`:  `"value" and "value64"`,
	`{"key":"k","key64":"AA==","value":"v"}`:   `"key" and "key64"`,
	`{"revision":7,"op":"delete","key":"k"}`:   `"op" is "delete"`,
	"{\"key\":\"k\",\"value\":\"caf\xe9\"}":    "invalid UTF-8",
	`{"key":"a","value":""}{"key":"b","value"`: "after top-level value",
	"a\t1\rb\t2\r":                             "CR alone",
}

func TestLinesAreRefusedByName(t *testing.T) {
	for line, want := range refusedLines {
		_, err := parseLine([]byte(line))
		wantInvalid(t, line, err, want)
	}
}

func FuzzRequests(f *testing.F) {
	f.Add(`range="a"/- prefix="a b" limit=1 reverse`)
	for request := range refusedTxns {
		f.Add(request)
	}
	for line := range refusedLines {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, request string) {
		x, _, errTxn := parseTxn([]byte(request))
		_, errScan := parseScan([]byte(request))
		_, errWatch := parseWatch([]byte(request))
		_, errLine := parseLine([]byte(request))
		_, errFrame := parseFrame([]byte(request))
		for _, err := range []error{errTxn, errScan, errWatch, errLine, errFrame} {
			if err != nil {
				wantInvalid(t, request, err, "")
			}
		}
		for _, c := range x.If {
			if !c.Absent && !c.Present && c.Version == nil && c.Value == nil {
				t.Errorf("the condition on %q tests nothing", c.Key)
			}
		}
	})
}

func FuzzDumpLoadsBack(f *testing.F) {
	f.Add("\uFEFF{", []byte("a\r\n"))
	f.Add("\xff\xfe", []byte{})
	f.Add("#dc \u2028", []byte("\xed\xa0\x80\x00"))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		line := appendJSON(nil, client.KVPair{Key: key, Value: value, Revision: 9}, false)
		if got, err := parseLine(line); key != "" && (err != nil || got.Key != key || string(got.Value) != string(value)) {
			t.Fatalf("%s gave %+v, %v", line, got, err)
		}
	})
}
