package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/scheduler/jobspec"
)

// keysOf013 are those that release 0.13 accepted without giving them their effect.
const keysOf013 = `init: true, hostname: queue, read_only: true, cap_drop: [cap_kill, CHOWN],
  security_opt: [no-new-privileges=true], ulimits: {nofile: {soft: 10, hard: 20}, memlock: -1, core: 0},
  tmpfs: ["/a/:exec"], healthcheck: {test: ok, start_interval: 2s}, volumes: [./d:/bind, /seeded,
  {type: volume, target: /unseeded, volume: {nocopy: true}}, {type: tmpfs, target: /b, tmpfs: {size: 1k, mode: 0750}}]`

func TestKeysOfAContainer(t *testing.T) {
	app := mustTranslate(t, t.TempDir(), "services: {a: {image: a, "+keysOf013+`, domainname: example.org,
  group_add: [mail, 7], cap_add: [CHOWN], sysctls: {net.core.somaxconn: 9}, extra_hosts: ["b:[::1]", a=host-gateway]}}`)
	spec := specOf(t, app.Services[0])
	want := jobspec.Docker{
		Enabled: true, Init: true, Hostname: "queue", Domainname: "example.org", Groups: []string{"mail", "7"},
		ReadOnly: true, CapDrop: []string{"KILL"}, NoNewPrivileges: true,
		Sysctls:      map[string]string{"net.core.somaxconn": "9"},
		ExtraHosts:   []jobspec.ExtraHost{{Host: "a", Address: "host-gateway"}, {Host: "b", Address: "::1"}},
		TmpfsOptions: map[string]string{"/a": "exec", "/b": "size=1024,mode=750"},
	}
	if diff := cmp.Diff(spec.Docker, want); diff != "" || len(app.Warnings) > 0 {
		t.Error(diff, app.Warnings)
	}
	v := spec.Volumes
	got := fmt.Sprint(spec.Ulimits, spec.Health.StartInterval, v[0].NoCopy, v[1].NoCopy, v[2].NoCopy)
	if got != "[core=0:0 memlock=unlimited:unlimited nofile=10:20] 2s true false true" || !spec.ReachableUnready {
		t.Errorf("got %s\n%s", got, spec.YAML())
	}
}

func TestBeforeTheUpgradeIsFinalized(t *testing.T) {
	before := func(keys string) (*App, error) {
		return translateFor(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}", Cluster{Before014: true})
	}
	app, err := before(keysOf013)
	if err != nil || len(app.Warnings) != 8 {
		t.Fatalf("got %+v, %v", app, err)
	}
	app.Services[0].UseImage("a", map[string]struct{}{"/tmp": {}, "/declared": {}})
	app.Services[0].UseImageCheck(slowImage)
	text, _ := app.Services[0].Spec()
	if read, err := jobspec.Read(text, nil); err != nil || read.Key014 != "" {
		t.Errorf("release 0.13 cannot read this (%v):\n%s", err, text)
	}
	for _, keys := range []string{"group_add: [7]", "extra_hosts: [a=10.0.0.1]", "volumes: [./a:/a, ./b:/a/b]"} {
		if _, err := before(keys); err == nil || !strings.Contains(err.Error(), "finalized") {
			t.Errorf("%s: got %v", keys, err)
		}
	}
}

func TestAnonymousVolumesOutliveTheirTask(t *testing.T) {
	const startFirst = "deploy: {update_config: {order: start-first}}"
	for _, keys := range []string{
		"volumes: [./conf:/data/conf]", "tmpfs: [/data/tmp]", startFirst, startFirst + ", volumes: [/data]",
		"x-dc: {update: {surge: 1}}",
	} {
		s := mustTranslate(t, t.TempDir(), "services: {a: {image: a, read_only: true, "+keys+"}}").Services[0]
		s.UseImage("a", map[string]struct{}{"/data/": {}, "/tmp": {}})
		spec := specOf(t, s)
		if !strings.HasSuffix(spec.Volumes[0].Source, "anonymous/a/data-$DC_INDEX") || spec.Update.Rollback ||
			!slices.Contains(spec.Tmpfs, "/tmp") {
			t.Errorf("%s:\n%s", keys, spec.YAML())
		}
	}
}

func TestManyServicesWithLongNames(t *testing.T) {
	const services = 80
	text := "services:\n  odd_: {image: a}\n"
	for i := range services - 1 {
		text += fmt.Sprintf("  %s%d: {image: a}\n", strings.Repeat("x", 60), i)
	}
	if spec := specOf(t, mustTranslate(t, t.TempDir(), text).Services[0]); len(spec.Hosts) != 2*services {
		t.Errorf("it resolves %d names", len(spec.Hosts))
	}
	if longest := strings.Repeat("x", 61); JobName("a", longest) != "a-"+longest {
		t.Error("a name that release 0.13 accepted has changed")
	}
}
