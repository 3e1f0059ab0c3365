package kube

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"unicode/utf16"
)

func TestSpellingsGiveTheSameSpec(t *testing.T) {
	const clean = "kind: Pod\nmetadata:\n  name: web\n" +
		"spec:\n  containers:\n  - image: a/b\n    args:\n    - |\n      é\n"
	const json = "{\n\t\"kind\": \"Pod\",\n\t\"metadata\": {\"name\": \"web\"},\n" +
		"\t\"spec\": {\"containers\": [{\"image\": \"a/b\", \"args\": [\"\\u00e9\\n\"]}]}\n}"
	crlf := strings.ReplaceAll(clean, "\n", "\r\n")
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+crlf)))
	want := convert(t, clean).files["web.yaml"]
	for _, text := range []string{
		crlf, "\ufeff" + crlf, string(wide), json, `{"kind": "List", "items": [` + json + "]}", "[" + json + "]",
		strings.Replace(json, "a/b", `a\/b`, 1),
		"---\n# Source: empty.yaml\n---\n" + clean + "---\n",
		"status: &c {image: wrong, args: [\"é\\n\"]}\nkind: Pod\nmetadata: {name: web}\n" +
			"spec: {containers: [{<<: [*c], image: a/b}]}",
	} {
		if r := convert(t, text); r.files["web.yaml"] != want || len(r.Leftovers) > 0 {
			t.Errorf("%q gives %v and %v", text, r.files, r.Leftovers)
		}
	}
}

func TestALeftoverHasItsLine(t *testing.T) {
	r := convert(t, "# one\n---\nkind: Pod\nmetadata: {name: web}\n"+
		"spec:\n  containers:\n  - image: i\n    novel:\n    - 1\n")
	const want = "[(standard input):8: Pod/web: spec.containers[0].novel: has no counterpart here]"
	if got := fmt.Sprint(r.Leftovers); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBadInputIsRefused(t *testing.T) {
	laughs := "a0: &a0 [x, x]\n"
	for i := range 40 {
		laughs += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	for text, want := range map[string]string{
		laughs:                               "maxFields",
		"a: &a [*a]":                         "maxDepth",
		strings.Repeat(" ", maxInputBytes+1): "maxInputBytes",
		"name: {{ .Values.name }}":           "helm template",
		"stringData: {a: *hunter2}":          "quote values",
		"# nothing":                          "no manifest",
	} {
		_, err := Read([]string{stdin}, strings.NewReader(text), "")
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.40q: got %v, want %s", text, err, want)
		}
	}
}

func TestVariablesCannotGrowWithoutBound(t *testing.T) {
	env := "{name: A, value: x}" + strings.Repeat(`, {name: A, value: "$(A)$(A)"}`, 40)
	if r := convert(t, web("env: ["+env+"]", "")); !strings.Contains(fmt.Sprint(r.Leftovers), "MaxSpecBytes") {
		t.Errorf("left over: %v", r.Leftovers)
	}
}

func TestReferencesCannotRepeatWithoutBound(t *testing.T) {
	long := strings.Repeat("x", 10_000)
	for name, text := range map[string]string{
		"variables": web("env: [{name: A, value: "+long+"}"+strings.Repeat(`, {name: B, value: "$(A)"}`, 200)+"]", ""),
		"keys": other("ConfigMap", "m", "data: {A: "+long+"}") +
			web("envFrom: ["+strings.Repeat("{configMapRef: {name: m}}, ", 200)+"]", ""),
		"mounts": web("volumeMounts: ["+strings.Repeat("{name: e, mountPath: /e}, ", 500)+"]", "volumes: [{name: e}]"),
	} {
		m, err := Read([]string{stdin}, strings.NewReader(text), "")
		if err != nil {
			t.Fatal(err)
		}
		m.budget = 1 << 22
		if _, err := Convert(m, DefaultData); !errors.Is(err, errTooMuchWork) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestTheManualHasEveryMeaninglessField(t *testing.T) {
	page, err := os.ReadFile("../../../docs/man/dc-convert.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, pattern := range meaningless {
		name := strings.TrimPrefix(strings.TrimPrefix(pattern, "annotations."), "spec.")
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("dc-convert.md lacks `%s`", name)
		}
	}
}
