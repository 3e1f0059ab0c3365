package jobspec

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

const programsYAML = `type: service
image: shop:2
docker: true
user: app
workdir: /app
env: {MODE: live, PORT: "80"}
read-only: true
secrets: [db, tls]
secret-env: {PASSWORD: db}
ports: {http: 80}
volumes: {/data: /dc/data/shop}
scratch: [/static]
sidecars:
  - name: proxy
    image: nginx:alpine
    args: []
    volumes: {/html: "/static:ro", /data: ""}
    secret-paths: {/etc/tls.key: tls}
    health: {grpc: http, interval: 1s}
  - {name: bare, image: busybox, volumes: {}}
before:
  - {name: migrate, command: ./migrate --all, env: {MODE: migrate}}
`

func TestProgramsKeepTheirMeaningInTheCanonicalForm(t *testing.T) {
	script := "#!/bin/sh\n#dc scratch=/a,/b sidecars='{name: s, command: [sleep, 9]}'\n" +
		"#dc before='{name: b, command: date, env: {A: \"x, y\"}}'\n"
	for _, text := range []string{programsYAML, script} {
		s, err := Parse([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		again, err := Parse(s.YAML())
		if diff := cmp.Diff(again, s); err != nil || diff != "" {
			t.Errorf("%v\n%s\n%s", err, s.YAML(), diff)
		}
		if s.Programs[0].Sidecar || !s.Programs[1].Sidecar {
			t.Errorf("the order is %v", s.Programs)
		}
	}
}

func TestOnlyAProgramInTheTasksImageInheritsItsSettings(t *testing.T) {
	s, err := Parse([]byte(programsYAML))
	if err != nil {
		t.Fatal(err)
	}
	describe := func(name string) string {
		run := s.ProgramSpec(s.Program(name))
		return fmt.Sprintln(run.Image, run.Command, run.User, run.Workdir, run.Env, run.Docker.ReadOnly,
			run.Docker.SecretEnv, run.Health.GRPC, s.Program(name).Volumes)
	}
	want := "shop:2 [/bin/sh -c ./migrate --all] app /app map[MODE:migrate PORT:80] true map[PASSWORD:db]  []\n" +
		"nginx:alpine []   map[] false map[] http [{/data /data false} {/html /static true}]\n"
	if got := describe("migrate") + describe("proxy"); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if s.Env["MODE"] != "live" || s.Program("migrate").Volumes != nil || s.Program("bare").Volumes == nil {
		t.Errorf("the task has %v, and its programs %v", s.Env, s.Programs)
	}
}

func TestAWrongProgramIsRefusedWithItsLine(t *testing.T) {
	const docker = "image: a\ndocker: true\n"
	var many string
	for i := range dc.MaxPrograms + 1 {
		many += fmt.Sprintf("  - {name: p%d, command: a}\n", i)
	}
	for text, want := range map[string]string{
		"before: [date]":                     "line 2, column 10: before: want a list of programs",
		"before: date":                       "want a list of programs",
		"before:":                            "null is not a value",
		"before: [{command: a}]":             "a program needs a name",
		"before: [{name: a}]":                "before a: it needs a command or an image",
		"before: [{name: command, args: a}]": "choose another name",
		"before: [{name: A, command: a}]":    "is not the name of a program",
		"before: [{name: a, comand: a}]":     `did you mean "command"`,
		"before:\n- name: a\n  memory: 1G":   "line 4, column 3: memory is not a key of an item of before",
		"before:\n" + many:                   "(MaxPrograms)",

		"before: [{name: a, command: a, health: {command: b}}]":            "health is for sidecars",
		"before: {name: a, command: a}\nsidecars: {name: a, command: a}":   "two programs are named a",
		"sidecars: [{name: a, command: a, health: {http: /}}]":             "health needs its port",
		"sidecars: [{name: a, image: a, health: {interval: 1s}}]":          "health needs one of",
		"sidecars: [{name: a, command: a, read-only: true}]":               "read-only needs docker",
		"sidecars: [{name: a, command: a, workdir: /srv}]":                 "workdir:",
		"sidecars: [{name: a, command: a, volumes: {/x: /y}}]":             "/y is neither in the task's volumes",
		"sidecars: [{name: a, command: a, volumes: {/proc/x: /y}}]":        "which the sandbox provides",
		"sidecars: [{name: a, image: a, user: nginx}]":                     "own-users: true",
		"host: true\nsidecars: [{name: a, image: a}]":                      "need a sandbox",
		"sidecars: [{name: a, image: a, tmpfs: [/run]}]":                   "give the task an image",
		"host: true\nscratch: [/a]":                                        "scratch needs a sandbox",
		"scratch: [a]":                                                     "absolute path",
		"scratch: [/run]":                                                  "which the sandbox provides",
		"scratch: [/a, /a/b]":                                              "overlap",
		"scratch: [/a]\nvolumes: {/a: /dc/data/a}":                         "two things are mounted at /a",
		"scratch: /s\nsidecars: {name: a, image: a, volumes: [/a=/s, /a]}": "/a is neither",
		"secrets: [s]\nsecret-env: {A: s}":                                 "secret-env needs docker",

		docker + "secret-env: {A: s}":                                  "add s to secrets",
		docker + "sidecars: {name: a, image: b, secret-paths: [/a=s]}": "add s to secrets",
		docker + "secrets: [s]\nenv: {A: b}\nsecret-env: {A: s}":       "A is also in env",
		docker + "secrets: [s]\nscratch: /a\nsecret-paths: {/a: s}":    "two things are mounted at /a",
	} {
		if _, err := Read([]byte("command: [a]\n"+text+"\n"), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestTheKeysOfProgramsWaitForTheGate(t *testing.T) {
	for _, text := range []string{
		"scratch: [/a]", "before: {name: a, command: a}", "sidecars: {name: a, command: a}",
		"ports: {a: 0}\nhealth: {grpc: a}", "ports: {a: 0}\nlive: {grpc: a}",
		"image: a\ndocker: true\nsecrets: [s]\nsecret-env: {A: s}",
		"image: a\ndocker: true\nsecrets: [s]\nsecret-paths: {/a: s}",
	} {
		if sub, err := Read([]byte("command: [a]\n"+text+"\n"), nil); err != nil || sub.Key016 == "" {
			t.Errorf("%q passes the gate of 0.16: %v", text, err)
		}
	}
}
