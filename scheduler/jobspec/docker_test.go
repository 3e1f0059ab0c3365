package jobspec

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"missingos/srv/dc"
)

const (
	privateImage = "image: app\ntype: service\nnetwork: private\n"
	asInDocker   = privateImage + "docker: true\n"
)

func TestKeysOfContainersAreKeptAndWaitForTheUpgrade(t *testing.T) {
	for _, text := range []string{
		asInDocker + "init: true\nhostname: Queue-1\ndomainname: example.org\ngroups: [audio, 44]\nread-only: true",
		asInDocker + "cap-drop: [CHOWN]\nno-new-privileges: true\nsysctls: {net.core.somaxconn: 9, kernel.sem: 1 2 3 4}",
		asInDocker + "extra-hosts: ['a=::1', a=host-gateway]\ntmpfs: [/v/t]\ntmpfs-options: {/v/t: 'size=1m,exec'}",
		asInDocker + "tmpfs: [/v/t]\nvolumes: [/v=/dc/data/v:no-copy, /v/w=/dc/data/w, /run=/dc/data/run]",
		privateImage + "ulimits: {nofile: '10:20', memlock: -1, core: '0:unlimited'}",
		privateImage + "reachable: started",
		privateImage + "health: {start-interval: 1s}",
		shebang + "#dc docker=false", // a script is kept as it is
	} {
		sub := read(t, text)
		if direct, err := Parse([]byte(text)); err != nil || !reflect.DeepEqual(sub.Spec, direct) {
			t.Errorf("%q is kept as %q (%v)", text, sub.Text, err)
		}
		if err := sub.CheckFormat014(func() error { return dc.Unsupported }); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%q: got %v while the gate is shut", text, err)
		}
	}
}

func TestBadKeysOfContainersAreRefusedWithTheReason(t *testing.T) {
	for text, want := range map[string]string{
		"command: [a]\ndocker: true":                                   "needs an image",
		"command: [a]\nreachable: started":                             "network: private",
		"image: app\ndocker: true\nsysctls: {net.core.somaxconn: 9}":   "network: private",
		privateImage + "hostname: a":                                   "needs docker",
		privateImage + "volumes: [/v=/dc/data/v:no-copy]":              "needs docker",
		asInDocker + "hostname: a b":                                   "not a host name",
		asInDocker + "groups: ['a:b']":                                 "not the name of a group",
		asInDocker + "cap-drop: [CHOWM]":                               `did you mean "CHOWN"`,
		asInDocker + "sysctls: {vm.max_map_count: 1}":                  "set it on the nodes",
		asInDocker + "sysctls: {net.ipv4./../vm: 1}":                   "set it on the nodes",
		asInDocker + `extra-hosts: ["a=fe80::1%x\n"]`:                  "HOST=ADDRESS",
		asInDocker + "sysctls: {net.ipv4.tcp_congestion_control: bbr}": "whole node",
		asInDocker + "tmpfs-options: {/t: exec}":                       "not in tmpfs",
		asInDocker + "tmpfs: [/t]\ntmpfs-options: {/t: rbind}":         "not an option",
		asInDocker + "tmpfs: [/v]\nvolumes: [/v=/dc/data/v]":           "in the volume",
		asInDocker + "volumes: [/run/dc/x=/dc/data/v]":                 "sandbox provides",
		asInDocker + "ulimits: {nofile: '2:1'}":                        "soft limit first",
		asInDocker + "ulimits: {nofile: -2}":                           "not a limit",
		asInDocker + "ulimits: [core=1, core=2]":                       "twice",
	} {
		if _, err := Read([]byte(text), nil); !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
