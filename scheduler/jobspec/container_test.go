package jobspec

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestKeysOfAContainer(t *testing.T) {
	const image = "image: /dc/data/i\n"
	for _, tt := range []struct{ text, kept, key013 string }{
		{image + "workdir: /srv/app", "workdir: /srv/app", "workdir"},
		{image + "workdir: /dc/data/a", "workdir: /dc/data/a", ""},
		{image + "tmpfs: [/tmp/, /run]", "tmpfs: [/run, /tmp]", "tmpfs"},
		{image + "shm: 1G", "shm: 1G", "shm"},
		{image + "health: {disable: true}", "disable: true", "health.disable"},
		{image + "health: {interval: 1s}", "interval: 1s", "health"},
		{"command: a\nhealth: {command: b, grace: 30s}", "grace: 30s", "health.grace"},
	} {
		sub, err := Read([]byte(tt.text), nil)
		if err != nil || !strings.Contains(string(sub.Text), tt.kept) || sub.Key013 != tt.key013 {
			t.Errorf("%q: got %+v, %v; want %q and the new key %q", tt.text, sub, err, tt.kept, tt.key013)
		}
	}
	for text, want := range map[string]string{
		"command: a\nworkdir: /srv":                       "is not in /dc/data/",
		"command: a\ntmpfs: [/run]":                       "needs an image",
		"command: a\nhost: true\nshm: 1G":                 "needs a sandbox",
		"command: a\nhealth: {interval: 1s}":              "needs one of",
		image + "workdir: srv":                            "not an absolute path",
		image + "tmpfs: [/]":                              "root directory",
		image + "tmpfs: [/a, /a/]":                        "twice",
		image + "tmpfs: [/run/secrets/a]":                 "the sandbox provides",
		image + "tmpfs: [/v/a]\nvolumes: {/v: 'local:v'}": "is in the volume",
		image + "health: {disable: true, command: a}":     "leave it out",
	} {
		if _, err := Read([]byte(text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestASpecAdjustsOrReplacesTheHealthCheckOfItsImage(t *testing.T) {
	ofImage := Check{Command: []string{"a"}, Interval: time.Minute, Timeout: time.Minute, Failures: 9}
	adjusted, none := ofImage, defaults().Health
	own := none
	adjusted.Interval, own.Command = time.Second, []string{"b"}
	for keys, want := range map[string]Check{
		"type: service":                          ofImage,
		"type: service\nhealth: {interval: 1s}":  adjusted,
		"type: service\nhealth: {command: [b]}":  own,
		"type: service\nhealth: {disable: true}": none,
		"type: batch":                            none,
	} {
		s, err := Parse([]byte("image: /dc/data/i\n" + keys))
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(*s.HealthWith(&ofImage), want); diff != "" {
			t.Errorf("%q: %s", keys, diff)
		}
	}
}
