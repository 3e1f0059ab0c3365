package image

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/scheduler/jobspec"
)

func TestHealthcheck(t *testing.T) {
	usual := func(command ...string) *jobspec.Check {
		return &jobspec.Check{Command: command, Interval: 30 * time.Second, Timeout: 30 * time.Second, Failures: 3}
	}
	for members, want := range map[string]*jobspec.Check{
		``:                                           nil,
		`"Healthcheck":{"Test":["NONE"]}`:            nil,
		`"Healthcheck":{"Test":["OTHER","a"]}`:       nil,
		`"Healthcheck":{"Test":["CMD","a","b"]}`:     usual("a", "b"),
		`"Healthcheck":{"Test":["CMD-SHELL","a b"]}`: usual("/bin/sh", "-c", "a b"),
		`"Shell":["bash","-ec"],"Healthcheck":{"Test":["CMD-SHELL","a"]}`: usual("bash", "-ec", "a"),
		`"Healthcheck":{"Test":["CMD","a"],"Interval":1,"Timeout":2000000000,"StartPeriod":60000000000,"Retries":5}`: {
			Command: []string{"a"}, Interval: minCheckTime, Timeout: 2 * time.Second, Grace: time.Minute, Failures: 5,
		},
	} {
		var c config
		if err := json.Unmarshal([]byte(`{"config":{`+members+`}}`), &c); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(c.health(), want); diff != "" {
			t.Errorf("%s: %s", members, diff)
		}
	}
}

func FuzzHealthcheck(f *testing.F) {
	f.Add(`{"config":{"Healthcheck":{"Test":["CMD","a"],"Interval":-1,"Retries":-1}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var c config
		_ = json.Unmarshal([]byte(text), &c)
		if h := c.health(); h != nil && (!h.Wanted() || min(h.Interval, h.Timeout) < minCheckTime || h.Failures < 1) {
			t.Errorf("got %+v", h)
		}
	})
}
