// Apicheck fails if a program written against a release of a module may no longer compile. It compares the module's
// exported API with a baseline file, using golang.org/x/exp/apidiff, and needs no git history.
//
//	apicheck DIR BASELINE...       compare the module in DIR with each baseline, and print the names that the last lacks
//	apicheck -record DIR BASELINE  write the API of the module in DIR to the baseline
//
// `make lint` runs the first form and `make api-baseline` the second.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	recording := flag.Bool("record", false, "write the baseline")
	flag.Parse()
	var err error
	switch {
	case *recording && flag.NArg() == 2:
		err = record(flag.Arg(0), flag.Arg(1))
	case !*recording && flag.NArg() >= 2:
		err = check(os.Stdout, flag.Arg(0), flag.Args()[1:])
	default:
		fmt.Fprintln(os.Stderr, "usage: apicheck DIR BASELINE...\n       apicheck -record DIR BASELINE")
		os.Exit(2)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

func record(dir, baseline string) error {
	api, err := load(dir)
	if err != nil {
		return err
	}
	var file bytes.Buffer
	if err := writeBaseline(&file, api); err != nil {
		return err
	}
	// A baseline that lacks a declaration would let its removal pass, so read it back before it is used.
	back, err := readBaseline(bytes.NewReader(file.Bytes()), api.Path)
	if err != nil {
		return err
	}
	if lost := api.changesSince(back); len(lost.Changes) > 0 {
		return fmt.Errorf("the baseline differs from the API it was made of:\n%s", lost)
	}
	return os.WriteFile(baseline, file.Bytes(), 0o644)
}

func check(out io.Writer, dir string, baselines []string) error {
	api, err := load(dir)
	if err != nil {
		return err
	}
	var errs []error
	for i, baseline := range baselines {
		file, err := os.ReadFile(baseline)
		if err != nil {
			return err
		}
		old, err := readBaseline(bytes.NewReader(file), api.Path)
		if err != nil {
			return fmt.Errorf("%s: %w", baseline, err)
		}
		if breaks := api.breaksSince(old); len(breaks) > 0 {
			errs = append(errs, fmt.Errorf("these changes break programs written against %s:\n\t%s\n"+
				"Keep the old declaration, and add a new function, an optional interface or an alias beside it",
				baseline, strings.Join(breaks, "\n\t")))
		}
		if i == len(baselines)-1 {
			names := api.additionsSince(old)
			fmt.Fprintf(out, "exported names that are new since %s: %d\n", filepath.Base(baseline), len(names))
			for _, name := range names {
				fmt.Fprintf(out, "\t%s\n", name)
			}
		}
	}
	return errors.Join(errs...)
}
