package jobspec

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestReferencesAndSurge(t *testing.T) {
	const service = "type: service, update: {surge: 1}, "
	for keys, want := range map[string]string{
		"image: 'postgres:17', pull-secret: login": "",
		"image: Postgres":                          "not an image reference",
		"image: ./postgres":                        "is not in /dc/data/",
		"image: /dc/data/i, pull-secret: login":    "needs an image from a registry",
		service + "volumes: {/v: /dc/data/v}":      "",
		service + "volumes: {/v: {local: v}}":      "exclusive or local volume /v",
		service + "together: true":                 "updated together",
		"type: system, update: {surge: 1}":         "only for the type service",

		service + "volumes: {/v: '/dc/data/v:exclusive'}": "exclusive or local volume /v",

		"pull-secret: login, before: [{name: b, image: redis}]":      "",
		"pull-secret: login, before: [{name: b, image: /dc/data/i}]": "needs an image from a registry",
	} {
		_, err := Read([]byte("{command: [date], "+keys+"}"), nil)
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}

func TestReferencesAndSurgeWaitForTheGate(t *testing.T) {
	for _, text := range []string{"image: redis", "{type: service, command: [date], update: {surge: 1}}"} {
		sub, err := Read([]byte(text), nil)
		if err != nil || sub.CheckFormat013(func() error { return errors.New("shut") }) == nil {
			t.Errorf("%s is not held back: %v", text, err)
		}
	}
}

func TestAWorkerPullsOnlyForAJobThatCouldChangeTheStoreThere(t *testing.T) {
	const members = "[role != worker]"
	for keys, want := range map[string]string{
		"count: 2": "[]", "constraints: [role == worker]": "[role == worker]",
		"constraints: [node == n1, zone != dmz]": "[node == n1 zone != dmz]",

		"constraints: [role != worker]": members, "mounts: {/dc/kv: ro}": members, "user: app": members,
		"before: [{name: b, command: [date], user: app}]": members,
	} {
		s, err := Parse([]byte("{image: redis, pull-secret: login, " + keys + "}"))
		if err != nil {
			t.Fatal(err)
		}
		p, err := ParseKept(s.Puller(7, []string{"amd64"}, "").YAML(), false)
		if err != nil || fmt.Sprint(p.Constraints) != want || fmt.Sprint(p.Mounts) != "map[data/.images/7:true]" {
			t.Errorf("%s: got %+v, %v", keys, p, err)
		}
	}
}

func TestAJobWithMountsReachesOnlyItsOwnersStore(t *testing.T) {
	s, err := Parse([]byte("{image: redis, mounts: {/dc/kv: rw}}"))
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(s.ReachFor(7), s.Reach()); got != "map[data/.images/7:false kv:true] map[kv:true]" {
		t.Errorf("got %s", got)
	}
}
