package compose

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"missingos/scheduler/jobspec"
)

const beside = "image: p, network_mode: 'service:web', restart: always"

func namesOf(services []*Service) string {
	var names []string
	for _, s := range services {
		names = append(names, s.Name)
	}
	return strings.Join(names, " ")
}

func TestAServiceInAnothersNetworkIsItsSidecar(t *testing.T) {
	app := mustTranslate(t, t.TempDir(), `
services:
  web: {image: w, volumes: [data:/data], mem_limit: 100m, cpus: 1, ports: ["8080:80"], secrets: [a]}
  Proxy:
    {`+beside+`, command: [serve], user: nobody, environment: {A: b}, read_only: true, mem_limit: 28m, cpus: 0.5,
     stop_grace_period: 1m, volumes: [data:/srv, data:/ro:ro, ./conf:/etc/conf:ro], secrets: [a], depends_on: [zdb]}
  client: {image: c, depends_on: {Proxy: {condition: service_healthy}}}
  zdb: {image: d}
volumes: {data: {}}
secrets: {a: {external: true}}
`)
	web, proxy := app.Service("web"), app.Service("Proxy")
	proxy.UseImageCheck(&jobspec.Check{Command: []string{"check"}, Interval: time.Second, Grace: time.Hour})
	text, _ := web.Spec()
	for _, want := range []string{
		"name: proxy", "image: p", `args: ["serve"]`, "user: nobody", "A: b", "DC_COMPOSE: shop/Proxy",
		"read-only: true",
		"/srv: /data", `/ro: "/data:ro"`, `/etc/conf: "/.sidecars/proxy/etc%2Fconf:ro"`, `command: ["check"]`,
		"memory: 128M\n", "cpu-limit: 1.5\n", "grace: 1m",
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("%q is missing in:\n%s", want, text)
		}
	}
	spec := specOf(t, web)
	if len(spec.Volumes) != 2 || !spec.Volumes[1].Exclusive ||
		spec.Update.Deadline < time.Hour || spec.Docker.ReadOnly {
		t.Errorf("got:\n%s", text)
	}
	if len(app.Warnings) > 0 || proxy.Job != "shop-web" {
		t.Errorf("got the job %s, and %q", proxy.Job, app.Warnings)
	}
	client := app.Service("client")
	if hosts := client.spec.Hosts; hosts["web"] != "shop-web" || hosts["proxy"] != "" {
		t.Errorf("the client knows %v", hosts)
	}
	got := fmt.Sprint(namesOf(app.Services), web.DependsOn, client.DependsOn)
	const want = "zdb web Proxy client[{zdb service_started true false}] [{web service_healthy true false}]"
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	for want, got := range map[string][]*Service{
		"zdb web Proxy": app.Select([]string{"web"}, true, ""), "web Proxy": app.Select([]string{"Proxy"}, false, ""),
		"web": app.Select([]string{"web"}, false, "web"),
	} {
		if namesOf(got) != want {
			t.Errorf("got %s, want %s", namesOf(got), want)
		}
	}
	if app.ForOneOff("web", nil, nil); len(specOf(t, web).Programs) > 0 {
		t.Error("a one-off job has the sidecar")
	}
}

func TestWhatASidecarCannotKeepIsRefusedOrWarnedOf(t *testing.T) {
	for _, row := range []struct{ web, side, other, says string }{
		{"scale: 2", "", "", "side.network_mode: with network_mode it is a sidecar in the task of web, so each"},
		{"deploy: {mode: global}", "", "", "one replica"},
		{"", "scale: 2", "", "one replica"},
		{"", "deploy: {restart_policy: {condition: on-failure}}", "", "side.restart:"},
		{"", "depends_on: {web: {condition: service_healthy}}", "", "cannot wait for service_healthy of web"},
		{"", "depends_on: [other]", "depends_on: [web]", "would wait for each other"},
		{"", "", "depends_on: {side: {condition: service_completed_successfully}}", "never completes"},
		{"", "", "network_mode: 'service:side', restart: always", "side is itself a sidecar; name web"},
		{"", "", "network_mode: 'container:x'", "other.network_mode: container:x: use host"},
		{"", "ports: ['80']", "", "side.ports:"},
		{"", "ulimits: {nofile: 10}", "", "side.ulimits:"},
		{"", "x-dc: {priority: 1}", "", "side.x-dc:"},
		{"x-dc: {sidecars: [{name: a, command: [a]}]}", "", "", "x-dc.sidecars too"},
		{"secrets: [a]", "secrets: [{source: b, target: a}]", "", "a is another secret there"},

		{"secrets: [a]", "", "", "warning: services.side: it can read all secrets"},
		{"mem_limit: 1g", "", "", "warning: services.web: a limit of memory"},
		{"", "volumes: [/v]", "", "warning: services.side.volumes: /v does not get"},
		{"deploy: {update_config: {order: start-first}}", "volumes: [/v]", "", "start-first has no effect"},
	} {
		app, err := translate(t, t.TempDir(), fmt.Sprintf("services: {web: {image: w, %s}, side: {%s, %s}, "+
			"other: {image: o, %s}}\nsecrets: {a: {external: true}, b: {external: true}}",
			row.web, beside, row.side, row.other))
		got := fmt.Sprint(err)
		if err == nil {
			got = "warning: " + strings.Join(app.Warnings, "\nwarning: ")
		}
		if !strings.Contains(got, row.says) {
			t.Errorf("%+v: got %s", row, got)
		}
	}
}

func TestASidecarWithoutReplicasIsLeftOut(t *testing.T) {
	app := mustTranslate(t, t.TempDir(), "services: {web: {image: w}, side: {"+beside+", scale: 0}}")
	if spec := specOf(t, app.Service("web")); len(spec.Programs) > 0 {
		t.Errorf("got %s", spec.YAML())
	}
}
