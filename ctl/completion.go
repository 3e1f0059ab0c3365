package ctl

import (
	"context"
	_ "embed"
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// The completion scripts. Each has the line tableMark where the table of commands belongs.
var (
	//go:embed completion.bash
	bashCompletion string
	//go:embed completion.zsh
	zshCompletion string
)

const tableMark = "\t# COMMANDS\n"

func completionCommand() *Command {
	return &Command{
		Noun: "completion", Args: "bash|zsh",
		Short: "print a script that completes commands, flags and names in a shell",
		Long: "The packages and `make install` install both scripts. " +
			"Otherwise load one from your shell's startup file; in zsh, after compinit.",
		Example: "source <(dcctl completion bash)", onlyText: true,
		Flags: func(fs *flag.FlagSet) any {
			return fs.String("names", "", "print the names of a `kind`, as the scripts do: JOB, NODE, TABLE or TOPIC")
		},
		Run: func(_ context.Context, env *Env, kind any, args []string) error {
			if kind := *kind.(*string); kind != "" {
				return printNames(env, kind)
			}
			script := map[string]string{"bash": bashCompletion, "zsh": zshCompletion}[strings.Join(args, " ")]
			if script == "" {
				return usagef("completion needs one shell: bash or zsh")
			}
			_, err := io.WriteString(env.Stdout, strings.Replace(script, tableMark, completionTable(), 1))
			return err
		},
	}
}

// completionTable returns the arms of a shell's case statement. There is one for each start of a command, and it
// sets the array `choices` to what may follow, as WORD:DESCRIPTION, and `kind` to that of a name that may.
func completionTable() string {
	kinds := map[string]string{}
	next := map[string][]string{"completion": {"bash:", "zsh:"}, "": flagChoices(&Command{})}
	for _, c := range Commands() {
		if c.Verb == "" {
			next[""] = append(next[""], c.Noun+":"+c.Short)
		} else {
			if next[c.Noun] == nil {
				next[""] = append(next[""], c.Noun+":"+c.Noun+" commands")
			}
			next[c.Noun] = append(next[c.Noun], c.Verb+":"+c.Short)
		}
		next[c.Name()] = append(next[c.Name()], flagChoices(c)...)
		kinds[c.Name()] = firstArgument(c)
	}
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	var b strings.Builder
	for _, start := range slices.Sorted(maps.Keys(next)) {
		fmt.Fprintf(&b, "\t%s) kind=%s choices=(\n", quote(start), kinds[start])
		for _, choice := range next[start] {
			fmt.Fprintf(&b, "\t\t%s\n", quote(choice))
		}
		b.WriteString("\t) ;;\n")
	}
	return b.String()
}

func flagChoices(c *Command) []string {
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	addGlobals(fs, &Env{})
	if c.Flags != nil {
		c.Flags(fs)
	}
	choices := []string{"--help:show help"}
	fs.VisitAll(func(f *flag.Flag) {
		_, usage := flag.UnquoteUsage(f)
		choices = append(choices, "--"+f.Name+":"+usage)
	})
	return choices
}
