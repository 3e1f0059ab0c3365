package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func writeFiles(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		name = filepath.Join(dir, name)
		err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644))
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func packedFiles(t *testing.T, src Source) string {
	t.Helper()
	r, err := src.Read()
	var archive bytes.Buffer
	if err == nil {
		err = r.context.pack(t.Context(), &archive)
	}
	var names []string
	for entries := tar.NewReader(&archive); err == nil; {
		var h *tar.Header
		if h, err = entries.Next(); err == nil && h.Typeflag != tar.TypeDir {
			names = append(names, h.Name)
		}
	}
	if err != io.EOF {
		t.Fatal(err)
	}
	return strings.Join(names, " ")
}

func TestIgnoredFilesAreNotSent(t *testing.T) {
	for ignore, want := range map[string]string{
		"":                    "a.md d/b.md d/e/c f",
		"d":                   "a.md f",
		"*.md\n# f":           "d/b.md d/e/c f",
		"**/*.md":             "d/e/c f",
		"*\n!d/e":             "d/e/c",
		"*\n!*.md":            "a.md",
		"*\n!**/*.md":         "a.md d/b.md",
		"d\n!*/e/c":           "a.md d/e/c f",
		"d\n!d/e/?\n!/d/b.md": "a.md d/b.md d/e/c f",
	} {
		dir := writeFiles(t, map[string]string{
			".dockerignore": ignore + "\n.dockerignore", "a.md": "", "d/b.md": "", "d/e/c": "", "f": "",
		})
		if diff := cmp.Diff(packedFiles(t, Source{Context: dir, Inline: "FROM scratch"}), want); diff != "" {
			t.Errorf("%q (-got +want):\n%s", ignore, diff)
		}
	}
}

func TestADockerfileMayHaveItsOwnListOfIgnoredFiles(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		".dockerignore": "*\n!a", "web": "FROM scratch", "web.dockerignore": "*\n!b", "a": "", "b": "",
	})
	if got := packedFiles(t, Source{Context: dir, Dockerfile: dir + "/web"}); got != "b" {
		t.Errorf("got %q", got)
	}
}

func TestBadSourcesAreNamed(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		"ok/Dockerfile": "", "large": strings.Repeat("x", MaxDockerfileBytes+1), "bad/.dockerignore": "[",
	})
	for want, src := range map[string]Source{
		"is not a directory":    {Context: "https://git.example/app.git"},
		"Dockerfile: no such":   {Context: dir},
		"MaxDockerfileBytes":    {Context: dir, Dockerfile: dir + "/large"},
		"the Dockerfile has":    {Context: dir, Inline: strings.Repeat("x", MaxDockerfileBytes+1)},
		"MaxSecretBytes":        {Context: dir + "/ok", Secrets: []Secret{{ID: "a", File: dir + "/large"}}},
		"cannot be the id":      {Context: dir + "/ok", Secrets: []Secret{{ID: "a,src=/etc/passwd"}}},
		".dockerignore: syntax": {Context: dir + "/bad", Inline: "FROM scratch"},
	} {
		if _, err := src.Read(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// An ignored directory is passed over only if none of its files is an exception.
func FuzzExceptions(f *testing.F) {
	f.Add("*\n!d/e", "d", "e")
	f.Add("d\n!**/x", "d/e", "x")
	f.Add("d\n![a-z]/?", "d", "x")
	f.Fuzz(func(t *testing.T, ignore, dir, file string) {
		name := dir + "/" + file
		c, err := openContext(writeFiles(t, map[string]string{".dockerignore": ignore}), "")
		if err != nil || !filepath.IsLocal(name) || filepath.Clean(name) != name {
			return
		}
		dirIgnored, dirErr := c.ignored.MatchesOrParentMatches(dir)
		ignored, err := c.ignored.MatchesOrParentMatches(name)
		// The library lets a class match a slash and takes | for a choice, which Docker's own walk does not honour.
		if dirErr == nil && err == nil && dirIgnored && !ignored && !c.hasExceptionIn(dir) &&
			!strings.ContainsAny(ignore, `[|^\`) {
			t.Errorf("%s is not sent", name)
		}
	})
}
