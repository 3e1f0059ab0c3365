package slurm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// An option is one option of a command.
type option struct {
	long  string
	short byte   // 0 if it has no short form
	value string // the name of its value in the help: "" if it takes none, and in brackets if that is optional
	help  string // "" leaves it out of the help
	set   func(value string) error
}

func (o *option) needsValue() bool {
	return o.value != "" && (o.value[0] != '[' || strings.IndexByte(o.value, ']') < len(o.value)-1)
}

// laterOptions begin the names of the options that release 0.14 did not have. An abbreviation that was unique there,
// such as --cpus, keeps its meaning.
var laterOptions = []string{
	"accel-bind", "container-", "cores-per-socket", "cpus-per-gpu", "get-user-env", "gpu-freq", "network",
	"no-container-", "no-kill", "ntasks-per-gpu", "preserve-env", "relative", "sockets-per-node", "spread-job",
	"use-min-nodes", "whole",
}

func (o *option) isLater() bool {
	return slices.ContainsFunc(laterOptions, func(start string) bool { return strings.HasPrefix(o.long, start) }) ||
		o.long == "wait" && o.value != "" || o.long == "overcommit" && o.help == "" // srun's, and sbatch's
}

func setFlag(p *bool) func(string) error { return func(string) error { *p = true; return nil } }

func setText(p *string) func(string) error { return func(v string) error { *p = v; return nil } }

// setList adds the items between commas, so the option can be repeated.
func setList(p *[]string) func(string) error {
	return func(v string) error {
		*p = append(*p, strings.FieldsFunc(v, func(r rune) bool { return r == ',' })...)
		return nil
	}
}

// setCount reads a positive number.
func setCount(p *int) func(string) error {
	return func(v string) error {
		n, err := strconv.ParseUint(v, 10, 24)
		if err != nil || n == 0 {
			return fmt.Errorf("%.60q is not a positive number", v)
		}
		*p = int(n)
		return nil
	}
}

// setNumber reads a number that may be 0.
func setNumber(p *int) func(string) error {
	return func(v string) error {
		n, err := strconv.ParseUint(v, 10, 24)
		if err != nil {
			return fmt.Errorf("%.60q is not a number", v)
		}
		*p = int(n)
		return nil
	}
}

// ignore is for an option that changes nothing here.
func ignore(string) error { return nil }

// unsupported is for an option of Slurm that is refused with advice.
func unsupported(advice string) func(string) error {
	return func(string) error { return fmt.Errorf("it is not supported; %s", advice) }
}

// An order says where the operands of a command may stand.
type order bool

const (
	anywhere     order = false
	afterOptions order = true // the first operand ends the options
)

// parse reads args as getopt_long(3) does, and returns the operands. It adds --help and --version.
func (e *Env) parse(options []option, args []string, where order) (operands []string, err error) {
	standard := []option{
		{long: "help", help: "print this text", set: func(string) error { return e.printHelp(options) }},
		{long: "usage", set: func(string) error { return e.printHelp(options) }},
		{long: "version", short: 'V', help: "print the version of Slurm that is followed", set: func(string) error {
			fmt.Fprintln(e.Stdout, "slurm", version)
			return exitStatus(0)
		}},
	}
	return parseOptions(slices.Concat(options, standard), args, where)
}

func parseOptions(options []option, args []string, where order) (operands []string, err error) {
	for len(args) > 0 && err == nil {
		switch word := args[0]; {
		case word == "--":
			return append(operands, args[1:]...), nil
		case strings.HasPrefix(word, "--"):
			args, err = longOption(options, word[2:], args[1:])
		case strings.HasPrefix(word, "-") && word != "-":
			args, err = shortOptions(options, word[1:], args[1:])
		case where == afterOptions:
			return args, nil
		default:
			operands, args = append(operands, word), args[1:]
		}
	}
	return operands, err
}

func longOption(options []option, word string, args []string) (rest []string, err error) {
	name, value, valued := strings.Cut(word, "=")
	var matches []*option
	for i := range options {
		if options[i].long == name {
			matches = []*option{&options[i]}
			break
		}
		if strings.HasPrefix(options[i].long, name) {
			matches = append(matches, &options[i])
		}
	}
	if older := slices.DeleteFunc(slices.Clone(matches), (*option).isLater); len(older) == 1 {
		matches = older
	}
	switch {
	case len(matches) == 0 || name == "":
		return nil, fmt.Errorf("unrecognized option '--%.60s'; --help lists those that are supported", name)
	case len(matches) > 1:
		return nil, fmt.Errorf("option '--%s' is ambiguous: --%s or --%s", name, matches[0].long, matches[1].long)
	case valued && matches[0].value == "":
		return nil, fmt.Errorf("option '--%s' doesn't allow an argument", matches[0].long)
	}
	return matches[0].apply(value, valued, args)
}

func shortOptions(options []option, letters string, args []string) (rest []string, err error) {
	for i := 0; i < len(letters) && err == nil; i++ {
		at := slices.IndexFunc(options, func(o option) bool { return o.short == letters[i] && o.short != 0 })
		if at < 0 {
			return nil, fmt.Errorf("invalid option -- %q; --help lists those that are supported", letters[i])
		}
		if options[at].value != "" {
			return options[at].apply(letters[i+1:], i+1 < len(letters), args)
		}
		args, err = options[at].apply("", false, args)
	}
	return args, err
}

// apply sets an option. If it needs a value and has none yet, that is the first of args.
func (o *option) apply(value string, valued bool, args []string) (rest []string, err error) {
	if o.needsValue() && !valued {
		if len(args) == 0 {
			return nil, fmt.Errorf("option '--%s' requires an argument", o.long)
		}
		value, args = args[0], args[1:]
	}
	if err := o.set(value); err != nil {
		return nil, fmt.Errorf("--%s: %w", o.long, err)
	}
	return args, nil
}

func (e *Env) printHelp(options []option) error {
	fmt.Fprintf(e.Stdout, "Usage: %s %s\n\n", e.command, commands()[e.command].usage)
	w := tabwriter.NewWriter(e.Stdout, 0, 0, 2, ' ', 0)
	for _, o := range options {
		if o.help == "" {
			continue
		}
		short, value := "   ", ""
		if o.short != 0 {
			short = "-" + string(o.short) + ","
		}
		if o.needsValue() {
			value = "=" + o.value
		} else if o.value != "" {
			value = "[=" + o.value[1:]
		}
		fmt.Fprintf(w, "  %s --%s%s\t%s\n", short, o.long, value, o.help)
	}
	fmt.Fprintln(w, "\nThis command is a part of Missing OS. See dc-slurm in its manual.")
	if err := w.Flush(); err != nil {
		return err
	}
	return exitStatus(0)
}
