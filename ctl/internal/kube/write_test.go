package kube

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestAnEditedSpecIsKept(t *testing.T) {
	dir := t.TempDir()
	spec := filepath.Join(dir, "web.yaml")
	write := func(args string, force bool) (string, error) {
		err := convert(t, web("args: ["+args+"]", "")).Write(dir, force)
		text, _ := os.ReadFile(spec)
		return string(text), err
	}
	for _, args := range []string{"first", "second"} {
		if text, err := write(args, false); err != nil || !strings.Contains(text, args) {
			t.Fatalf("got %q, %v", text, err)
		}
	}
	if err := os.WriteFile(spec, []byte("mine"), 0o644); err != nil {
		t.Fatal(err)
	}
	if text, err := write("third", false); err == nil || text != "mine" {
		t.Errorf("got %q, %v", text, err)
	}
	if text, err := write("third", true); err != nil || !strings.Contains(text, "third") {
		t.Errorf("with force: got %q, %v", text, err)
	}
}

func TestNamesDoNotLeadOutOfTheDirectory(t *testing.T) {
	mounted := func(volume, rest string) string {
		return web("volumeMounts: [{name: "+volume+", mountPath: /v}]", "volumes: [{name: "+volume+", "+rest+"}]")
	}
	for _, text := range []string{
		manifest("Job", "../x", "", containers("")),
		other("ConfigMap", "m", "data: {../../../../x: y}") + mounted("v", "configMap: {name: m}"),
		other("ConfigMap", "m", "data: {x: y}") + mounted("../../..", "configMap: {name: m}"),
		mounted("v", "persistentVolumeClaim: {claimName: ../../x}"),
		web("env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: /../../x}}}]", ""),
	} {
		r := convert(t, text)
		delete(r.files, "web.yaml")
		delete(r.files, "files/web/v/"+placeholder)
		if len(r.Leftovers) == 0 || len(r.files)+len(r.secrets) > 0 {
			t.Errorf("%s gives %v, %v and %v", text, r.Leftovers, r.files, r.secrets)
		}
	}
}

func TestCommandsStopAtAFailure(t *testing.T) {
	r := convert(t, other("ConfigMap", "m", "data: {f: x}")+
		web("volumeMounts: [{name: v, mountPath: /v}]", "volumes: [{name: v, configMap: {name: m}}]"))
	script := "mkdir() { false; }; cp() { :; }\n" + strings.Join(r.Commands("out"), "\n") + "\ntrue"
	if exec.Command("sh", "-ec", script).Run() == nil {
		t.Error("the commands go on without the directory")
	}
}

func TestCommandsKeepOddNamesAsText(t *testing.T) {
	t.Chdir(t.TempDir())
	const dir = "-o u't$(touch x)"
	r := convert(t, other("ConfigMap", "m", "data: {f: content}")+
		web("volumeMounts: [{name: v, mountPath: /v}], env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: k}}}]",
			"volumes: [{name: v, configMap: {name: m, defaultMode: 0755}}]"))
	if err := r.Write(dir, false); err != nil {
		t.Fatal(err)
	}
	script := `kubectl() { printf '%s|' "$@"; }; DC_MOUNT='m t'; mkdir -p 'm t/auth/secrets'` + "\n" +
		strings.Join(r.Commands(dir), "\n") +
		"\ncd 'm t'; cat auth/secrets/s.k; find . -perm 755 -name f -exec cat {} +"
	got, err := exec.Command("sh", "-ec", script).CombinedOutput()
	const want = `get|--namespace=default|secret/s|-o|go-template={{index .data "k" | base64decode}}|content`
	if err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
