// Command man writes the manual as compressed roff pages: those of the trees from docs/man, and those of the commands
// from their help. go-md2man converts the Markdown.
//
// Usage: man VERSION DOCS DIRECTORY, with the output of `dcd help` on standard input.
package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: dcd help | man VERSION DOCS DIRECTORY")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, "man:", err)
		os.Exit(1)
	}
}

func run(version, docs, dir string) error {
	dcdHelp, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	sources, _ := filepath.Glob(filepath.Join(docs, "*.md"))
	if len(sources) == 0 || len(dcdHelp) == 0 {
		return fmt.Errorf("no pages in %s, or no help on standard input", docs)
	}
	for _, source := range sources {
		text, err := os.ReadFile(source)
		if err != nil {
			return err
		}
		name := pageOf(filepath.Base(source))
		roff := render(name, version, text, string(dcdHelp))
		if name == "dcd.8" {
			err = errors.Join(write(dir, "dc-shim.8", roff), write(dir, "dc-build.8", roff))
		}
		if err := errors.Join(err, write(dir, name, roff)); err != nil {
			return err
		}
	}
	return nil
}

// pageOf returns NAME.SECTION for a file of docs/man. Files without a section describe trees.
func pageOf(file string) string {
	name := strings.TrimSuffix(file, ".md")
	if !strings.Contains(name, ".") {
		name += ".7"
	}
	return name
}

func write(dir, name string, roff []byte) error {
	var packed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level is valid
	_, err := w.Write(roff)
	if err := errors.Join(err, w.Close(), os.MkdirAll(dir, 0o755)); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name+".gz"), packed.Bytes(), 0o644)
}
