// Package docs checks that the links in the repository's Markdown, and the pages that its code cites, exist.
package docs

import (
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	fence      = regexp.MustCompile("^\\s*(```+|~~~+)")
	codeSpan   = regexp.MustCompile("``.+?``|`[^`]+`")
	heading    = regexp.MustCompile(`^#{1,6} +(.*?)[ #]*$`)
	inlineLink = regexp.MustCompile(`\]\(<?([^)>\s]+)>?(?:\s+"[^"]*")?\)`)
	definition = regexp.MustCompile(`(?m)^ {0,3}\[[^\]^]+\]: +<?([^>\s]+)`)
	notInSlug  = regexp.MustCompile(`[^\pL\pN_ -]`)
	citation   = regexp.MustCompile(`\bdocs/design/[\w-]+(?:\.md)?(?:#[\w-]+)?`)
)

// citing lists the extensions of the files that are searched for citations. Scripts and the Makefile have none.
var citing = []string{".go", ".proto", ".txtar", ".sh", ""}

// prose returns the lines of a Markdown text that are outside fenced code blocks.
func prose(text string) []string {
	var lines []string
	open := ""
	for line := range strings.SplitSeq(text, "\n") {
		switch m := fence.FindStringSubmatch(line); {
		case open == "" && m != nil:
			open = m[1]
		case open == "":
			lines = append(lines, line)
		case m != nil && strings.HasPrefix(m[1], open):
			open = ""
		}
	}
	return lines
}

// anchors returns the anchors of a text's headings, named as GitHub names them.
func anchors(text string) []string {
	var all []string
	seen := map[string]int{}
	for _, line := range prose(text) {
		m := heading.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		title := strings.ToLower(inlineLink.ReplaceAllString(m[1], ""))
		slug := strings.ReplaceAll(notInSlug.ReplaceAllString(title, ""), " ", "-")
		if n := seen[slug]; n > 0 {
			all = append(all, fmt.Sprintf("%s-%d", slug, n))
		} else {
			all = append(all, slug)
		}
		seen[slug]++
	}
	return all
}

// links returns the targets of a text's links and images.
func links(text string) []string {
	var targets []string
	for paragraph := range strings.SplitSeq(strings.Join(prose(text), "\n"), "\n\n") {
		paragraph = codeSpan.ReplaceAllString(paragraph, "code")
		for _, re := range []*regexp.Regexp{inlineLink, definition} {
			for _, m := range re.FindAllStringSubmatch(paragraph, -1) {
				targets = append(targets, m[1])
			}
		}
	}
	return targets
}

// resolve returns an error if target, a link in the file from, leads nowhere. Links to other sites are not followed.
func resolve(repo fs.FS, from, target string) error {
	u, err := url.Parse(target)
	if err != nil || u.Scheme != "" || u.Host != "" {
		return err
	}
	name := from
	if path.IsAbs(u.Path) {
		name = path.Join(".", u.Path)
	} else if u.Path != "" {
		name = path.Join(path.Dir(from), u.Path)
	}
	if _, err := fs.Stat(repo, name); err != nil {
		return fmt.Errorf("no file %s", name)
	}
	if u.Fragment == "" || path.Ext(name) != ".md" {
		return nil
	}
	text, err := fs.ReadFile(repo, name)
	if err == nil && !slices.Contains(anchors(string(text)), u.Fragment) {
		return fmt.Errorf("no heading #%s in %s", u.Fragment, name)
	}
	return err
}

// check returns a line for each broken link or citation in repo, and the number of all that it checked.
func check(t *testing.T, repo fs.FS) (broken []string, checked int) {
	t.Helper()
	err := fs.WalkDir(repo, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (name == "bin" || name != "." && name != ".ci" && d.Name()[0] == '.') {
			return fs.SkipDir // Build output, git's files, or a local cluster with its mounts.
		}
		markdown := path.Ext(name) == ".md"
		if !d.Type().IsRegular() || !markdown && !slices.Contains(citing, path.Ext(name)) {
			return nil
		}
		text, err := fs.ReadFile(repo, name)
		var targets []string
		if markdown {
			targets = links(string(text))
		} else {
			for _, c := range citation.FindAllString(string(text), -1) {
				targets = append(targets, "/"+c)
			}
		}
		for _, target := range targets {
			checked++
			if err := resolve(repo, name, target); err != nil {
				broken = append(broken, fmt.Sprintf("%s: %v", name, err))
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return broken, checked
}

func TestLinksAndCitationsResolve(t *testing.T) {
	broken, checked := check(t, os.DirFS("../.."))
	for _, line := range broken {
		t.Error(line)
	}
	if checked == 0 {
		t.Error("found no links; is ../.. the root of the repository?")
	}
}

func TestBrokenLinksAndCitationsAreFound(t *testing.T) {
	const design = "docs/" + "design/" // In two parts, so that this file cites nothing.
	file := func(lines ...string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte(strings.Join(lines, "\n"))}
	}
	broken, _ := check(t, fstest.MapFS{
		"README.md": file(
			"# Top",
			"[a](#top) [b](docs/) [c](https://example.com/x.md) `[d](code.md)`",
			"[e]("+design+"a.md#control-files-tdc) [f]("+design+"a.md#twice-1)",
			"```", "[g](fenced.md)", "```",
			"[h](gone.md) [i](#bottom) [text on", "two lines]("+design+"a.md#comment)",
			"[j]: defined.md",
		),
		design + "a.md": file(
			"## Control files: `T/.dc`", "## Twice", "## Twice", "```sh", "# comment", "```",
			"[up](../../README.md#top) [not up](README.md)",
		),
		"x/x.go": file("// See "+design+"a.md#twice.", "// See "+design+"a.md#thrice and "+design+"0001."),
	})
	want := []string{
		"README.md: no file gone.md",
		"README.md: no heading #bottom in README.md",
		"README.md: no heading #comment in " + design + "a.md",
		"README.md: no file defined.md",
		design + "a.md: no file " + design + "README.md",
		"x/x.go: no heading #thrice in " + design + "a.md",
		"x/x.go: no file " + design + "0001",
	}
	if !slices.Equal(broken, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(broken, "\n"), strings.Join(want, "\n"))
	}
}
