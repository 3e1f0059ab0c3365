package build

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestOnlyTheSameInputsHaveTheSameResult(t *testing.T) {
	built := digest.FromString("image")
	for name, c := range map[string]struct {
		dockerfile string
		change     func(*Source) error
		reused     bool
	}{
		"nothing":          {change: func(*Source) error { return nil }, reused: true},
		"an ignored file":  {change: func(s *Source) error { return os.Remove(s.Context + "/ignored") }, reused: true},
		"a secret's value": {change: func(s *Source) error { s.Secrets[0].Value = "2"; return nil }, reused: true},
		"a secret's id":    {change: func(s *Source) error { s.Secrets[0].ID = "2"; return nil }},
		"a file":           {change: func(s *Source) error { return os.WriteFile(s.Context+"/a", []byte("2"), 0) }},
		"a mode":           {change: func(s *Source) error { return os.Chmod(s.Context+"/a", 0o755) }},
		"the Dockerfile":   {change: func(s *Source) error { s.Inline += "\nRUN true"; return nil }},
		"an argument":      {change: func(s *Source) error { s.Args = []string{"A=1"}; return nil }},
		"a label":          {change: func(s *Source) error { s.Labels = []string{"A=1"}; return nil }},
		"the target":       {change: func(s *Source) error { s.Target = "a"; return nil }},
		"the platform":     {change: func(s *Source) error { s.Arch = "arm64"; return nil }},
		"--no-cache":       {change: func(s *Source) error { s.NoCache = true; return nil }},
		"perhaps a URL":    {dockerfile: "\n  add $URL /", change: func(*Source) error { return nil }},
	} {
		dir := writeFiles(t, map[string]string{"a": "1", "ignored": "", ".dockerignore": "ignored"})
		src := Source{Context: dir, Inline: "FROM base" + c.dockerfile, Secrets: []Secret{{ID: "1", Value: "1"}}}
		results := Results(t.TempDir() + "/results")
		r, err := src.Read()
		if err != nil {
			t.Fatal(err)
		}
		reports := strings.NewReader(`{"Need": "base"} {"Builder": "buildkit", "Built": "` + built.String() + `"}`)
		pull := func(string) (digest.Digest, error) { return built, nil }
		result, err := r.Run(t.Context(), io.Discard, reports, pull)
		if err != nil {
			t.Fatal(err)
		}
		results.Add(result)
		if err = c.change(&src); err == nil {
			r, err = src.Read()
		}
		if err != nil {
			t.Fatal(err)
		}
		got := results.Find(t.Context(), r)
		if (got != nil) != c.reused || got != nil && (got.Built != built || got.Bases["base"] != built) {
			t.Errorf("after a change of %s: got %+v", name, got)
		}
	}
}

func TestNoResultOfBuildahIsReused(t *testing.T) {
	r, err := (&Source{Context: t.TempDir(), Inline: "FROM scratch"}).Read()
	if err != nil {
		t.Fatal(err)
	}
	built, results := digest.FromString("image"), Results(t.TempDir()+"/results")
	result, err := r.Run(t.Context(), io.Discard, strings.NewReader(`{"Built": "`+built.String()+`"}`), nil)
	if err != nil {
		t.Fatal(err)
	}
	if results.Add(result); results.Find(t.Context(), r) != nil {
		t.Error("that of a node with release 0.15 was kept")
	}
	inputs := sha256.New() // as release 0.15 has them
	fmt.Fprintf(inputs, "[] [] [] %q %q %q []\n", "", "", r.Dockerfile)
	if err := r.context.pack(t.Context(), inputs); err != nil {
		t.Fatal(err)
	}
	results.Add(&Result{Inputs: fmt.Sprintf("%x", inputs.Sum(nil)), Built: built, reusable: true})
	if results.Find(t.Context(), r) != nil {
		t.Error("one that release 0.15 has kept was found")
	}
}
