package compose

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

func write(t testing.TB, path, content string) {
	t.Helper()
	err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644))
	if err != nil {
		t.Fatal(err)
	}
}

// translate reads text as the compose.yaml of the project shop in dir.
func translate(t testing.TB, dir, text string) (*App, error) {
	t.Helper()
	return translateFor(t, dir, text, Cluster{})
}

func translateFor(t testing.TB, dir, text string, cluster Cluster) (*App, error) {
	t.Helper()
	write(t, dir+"/compose.yaml", text)
	project, _, err := Load(t.Context(), Source{Files: []string{dir + "/compose.yaml"}, Name: "shop"})
	if err != nil {
		return nil, err
	}
	cluster.UID = os.Geteuid()
	cluster.InData = func(path string) (string, bool) { return path, strings.HasPrefix(path, jobspec.DataPath) }
	return Translate(project, cluster)
}

func mustTranslate(t *testing.T, dir, text string) *App {
	t.Helper()
	app, err := translate(t, dir, text)
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return app
}

func specOf(t *testing.T, s *Service) *jobspec.Spec {
	t.Helper()
	text, err := s.Spec()
	if err != nil {
		t.Fatal(err)
	}
	spec, err := jobspec.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestKeysOfAService(t *testing.T) {
	for keys, lines := range map[string]string{
		``: "type: service; expand: false; network: private; egress: true; memory: 128M; memory-limit: none; on: never",

		`command: serve --name 'a b'`:                      `args: ["serve", "--name", "a b"]; !command:`,
		`command: []`:                                      `args: []`,
		`entrypoint: [/e, -x], command: [a, $$HOME]`:       `command: ["/e", "-x", "a", "$HOME"]; !args:`,
		`entrypoint: "", command: [a]`:                     `command: ["a"]`,
		`user: "999:999", working_dir: /app`:               `user: "999:999"; workdir: /app`,
		`environment: {a.b: "x: y\nz", UNSET_IN_TESTS: }`:  `a.b: "x: y\nz"; !UNSET_IN_TESTS`,
		`stop_signal: SIGINT, stop_grace_period: 1m`:       `stop-signal: INT; grace: 1m0s`,
		`mem_limit: 1g, cpus: 1.5, pids_limit: 100`:        `memory: 1G; !memory-limit; cpu-limit: 1.5; cpu: 0.1; pids: 100`,
		`mem_limit: 1g, mem_reservation: 256m`:             `memory: 256M; memory-limit: 1G`,
		`shm_size: 1g, tmpfs: [/scratch]`:                  `shm: 1G; tmpfs: [/scratch]`,
		`restart: always`:                                  `!on:`,
		`restart: "on-failure:3"`:                          `on: failure; retries: 3`,
		`deploy: {replicas: 3}`:                            `count: 3`,
		`deploy: {mode: global}`:                           `type: system; !on:`,
		`deploy: {update_config: {order: start-first}}`:    `surge: 1`,
		`deploy: {update_config: {failure_action: pause}}`: `rollback: false`,
		`platform: linux/arm64/v8`:                         `"arch == arm64"`,
		`ports: ["8080:80", "9000"]`:                       `ports: {tcp80: 80, tcp9000: 9000}; publish: {tcp80: 8080, tcp9000: 0}`,
		`ports: ["127.0.0.1:81:80", "82:80", "82:80/udp"]`: `127.0.0.1:81 82 82/udp`,
		`network_mode: host`:                               `!network:; !egress`,
		`network_mode: none`:                               `network: private; !egress; !expose`,
		`healthcheck: {retries: 9}`:                        `failures: 9; !interval`,
		`healthcheck: {disable: true}`:                     `disable: true`,
		`healthcheck: {test: "a || b", start_period: 1m}`:  `command: ["/bin/sh", "-c", "a || b"]; interval: 30s; grace: 1m0s`,
		`healthcheck: {test: [CMD, a], retries: 7}`:        `command: ["a"]; failures: 7`,
		`volumes: ["/dc/data/in:/in:ro"]`:                  `/in: {source: /dc/data/in, read-only: true}`,
		`expose: [80], x-dc: {ingress: {host: a.example}}`: `host: a.example; port: tcp80; ports: {tcp80: 80}`,
		`x-dc: {priority: 70, update: {canary: 1}}`:        `priority: 70; canary: 1; healthy: 5s`,

		`deploy: {placement: {constraints: [node.labels.rack==r1, node.hostname != n1]}}`: `["rack == r1", "node != n1"]`,
	} {
		app := mustTranslate(t, t.TempDir(), "services: {web: {image: nginx, "+keys+"}}")
		text, _ := app.Services[0].Spec()
		for line := range strings.SplitSeq(lines, "; ") {
			if line, absent := strings.CutPrefix(line, "!"); strings.Contains(string(text), line) == absent {
				t.Errorf("%s: %q is present: %v\n%s", keys, line, absent, text)
			}
		}
		if len(app.Warnings) > 0 {
			t.Errorf("%s: %q", keys, app.Warnings)
		}
	}
}

func TestAllThatCannotRunIsRefusedAtOnce(t *testing.T) {
	_, err := translate(t, t.TempDir(), `
services:
  a: {build: {ssh: [default]}, privileged: true, cap_add: [NET_ADMIN], devices: [/dev/fuse], cpuset: "0"}
  b:
    image: b
    volumes: ["/var/run/docker.sock:/s", "/:/host", "vol:/v"]
    networks: {default: {ipv4_address: 10.0.0.2}}
    security_opt: ["seccomp:own.json"]
    deploy: {resources: {reservations: {devices: [{capabilities: [tpu]}]}}}
  c: {image: c, network_mode: "container:b", sysctls: {vm.swappiness: 1}}
  C: {image: c, x-dc: {prioritty: 1}}
volumes:
  vol: {driver: nfs}
`)
	for _, want := range []string{
		"services.a.build.ssh: no agent", "services.a.privileged:", "services.a.cap_add:",
		"services.a.devices:", "services.a.cpuset: is not supported", "services.b.volumes: /var/run/docker.sock",
		"services.b.volumes: / belongs", "services.b.networks.*.ipv4_address:", "services.b.security_opt: seccomp",
		"services.b.deploy.resources.reservations.devices:", "services.c.network_mode:", "services.c.sysctls:",
		"the same name as that of C", `did you mean "priority"`, "volumes.vol.driver: nfs",
	} {
		if _, ok := errors.AsType[Refusals](err); !ok || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing in: %v", want, err)
		}
	}
}

func TestHarmlessKeysGiveWarnings(t *testing.T) {
	app := mustTranslate(t, t.TempDir(),
		"services: {a: {image: /dc/data/a, build: ., labels: [x=y], tty: true, x-other: 1}}")
	var keys []string
	for _, line := range app.Warnings {
		key, _, _ := strings.Cut(line, ":")
		keys = append(keys, key)
	}
	if diff := cmp.Diff(keys, []string{"services.a.labels", "services.a.tty", "services.a.build"}); diff != "" {
		t.Error(diff)
	}
}

func TestServicesFindThoseOnTheirNetworks(t *testing.T) {
	app := mustTranslate(t, t.TempDir(), `
services:
  proxy: {image: a, networks: [front], depends_on: [web]}
  web: {image: a, networks: [front, back], links: ["db:sql"], depends_on: {db: {condition: service_healthy}}}
  db: {image: a, container_name: pg, networks: {back: {aliases: [primary]}}}
networks: {front: {}, back: {internal: true}}
`)
	var got []string
	for _, s := range app.Services {
		spec, line := specOf(t, s), s.Name+":"
		for _, alias := range spec.Hosts {
			line += " " + alias.Host
		}
		got = append(got, line+"; "+strings.Join(spec.Accept, " ")+map[bool]string{true: "; egress"}[spec.Egress])
	}
	want := []string{
		"db: db pg primary shop-db shop-web web; shop-web",
		"web: db pg primary proxy shop-db shop-proxy shop-web sql web; shop-db shop-proxy; egress",
		"proxy: proxy shop-proxy shop-web web; shop-web; egress",
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
}

func TestVolumesWithOneWriterAreExclusive(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/app.conf", "x")
	app := mustTranslate(t, dir, `
services:
  db: {image: a, volumes: ["one:/one", "both:/both", "said:/said", "./data:/data", "./app.conf:/conf", /anonymous]}
  backup: {image: a, volumes: ["one:/one:ro", "both:/both"]}
  web: {image: a, scale: 2, volumes: ["many:/many", /anonymous]}
volumes: {one: {}, both: {}, many: {}, said: {x-dc: {exclusive: false}}}
`)
	app.Service("db").UseImage("a", map[string]struct{}{"/declared": {}, "/one/below": {}})
	var got []string
	for _, s := range app.Services {
		for _, v := range specOf(t, s).Volumes {
			if v.Exclusive {
				got = append(got, s.Name+":"+v.Target)
			}
		}
	}
	if diff := cmp.Diff(got, strings.Fields("db:/anonymous db:/data db:/declared db:/one web:/anonymous")); diff != "" {
		t.Error(diff)
	}
}

func TestVariablesComeFromDotEnvAndFiles(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/.env", "\ufeffTAG=17\r\nMEMORY=1g\r\n")
	write(t, dir+"/db.env", "A=from file\nB=from file\n")
	app := mustTranslate(t, dir, "\ufeffservices:\r\n  db:\r\n    image: postgres:${TAG}\r\n    mem_limit: $MEMORY\r\n"+
		"    env_file: db.env\r\n    environment: [B=own]\r\n")
	spec := specOf(t, app.Services[0])
	want := map[string]string{"A": "from file", "B": "own", ServiceVariable: "shop/db"}
	if diff := cmp.Diff(spec.Env, want); diff != "" || spec.Image != "postgres:17" || spec.Need[work.Memory] != 1024 {
		t.Errorf("%s\n%s", diff, spec.YAML())
	}
}

// FuzzTranslate checks that whatever is translated gives specs that the cluster reads.
func FuzzTranslate(f *testing.F) {
	f.Add(`ports: ["80:80"], restart: "on-failure:2", x-dc: {ingress: [{host: a.example}]}`)
	f.Add(`healthcheck: {test: [CMD]}, deploy: {placement: {constraints: [node.role==manager]}}, tmpfs: ["/a:size=1"]`)
	f.Add(`healthcheck: {test: [1]}`)
	f.Fuzz(func(t *testing.T, keys string) {
		if strings.Contains(keys, "file") || strings.Contains(keys, "include") { // they would read this machine's files
			return
		}
		if app, err := translate(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}"); err == nil {
			specOf(t, app.Services[0])
		}
	})
}
