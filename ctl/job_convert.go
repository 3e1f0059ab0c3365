package ctl

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"missingos/ctl/internal/kube"
	"missingos/scheduler/jobspec"
)

// exitLeftOver is the status of a conversion that could not carry everything over.
const exitLeftOver = 3

type convertOptions struct {
	out, data           string
	force, storeSecrets bool
}

func jobConvertCommand() *Command {
	return &Command{
		Noun: "job", Verb: "convert", Args: "MANIFEST...", Short: "turn manifests of Kubernetes into specs",
		Long: "Writes DIR/NAME.yaml for each workload, and the files of ConfigMaps below DIR/files. MANIFEST is a " +
			"file in YAML or JSON, a directory of them, or - for standard input. It needs no cluster.\n" +
			"Standard output has the commands that store the secrets and the files in the cluster. No secret's " +
			"value is printed or written to DIR. Whatever cannot be carried over is named on standard error with " +
			"its file and line, and the specs are still written. See dc-convert for the rules.",
		Example: "helm template shop ./chart > shop.yaml\ndcctl job convert shop.yaml --out specs > store.sh\n" +
			"sh -e store.sh\nfor spec in specs/*.yaml; do dcctl job run \"$spec\"; done",
		Exits: ", 3 something is left over",
		Flags: func(fs *flag.FlagSet) any {
			o := &convertOptions{}
			fs.StringVar(&o.out, "out", "", "write the specs into this `DIR`")
			fs.StringVar(&o.data, "data", kube.DefaultData, "the `directory` in which the specs have volumes and files")
			fs.BoolVar(&o.force, "force", false, "also replace files in DIR that have been edited")
			fs.BoolVar(&o.storeSecrets, "store-secrets", false,
				"write no specs, but store the secrets that they use in /dc/auth/secrets")
			return o
		},
		Run: runJobConvert,
	}
}

func runJobConvert(_ context.Context, env *Env, opts any, args []string) error {
	o := opts.(*convertOptions)
	switch o.data = path.Clean(o.data); {
	case len(args) == 0:
		return usagef("job convert needs a manifest, or - for standard input")
	case o.out == "" && !o.storeSecrets:
		return usagef("job convert needs --out DIR")
	case !strings.HasPrefix(o.data, jobspec.DataPath) || strings.Contains(o.data, "$"):
		return usagef("--data must be a directory below %s, without a $", jobspec.DataPath)
	}
	manifests, err := kube.Read(args, env.Stdin, o.out)
	if err != nil {
		return err
	}
	result, err := kube.Convert(manifests, o.data)
	if err != nil {
		return err
	}
	if o.storeSecrets {
		return storeSecrets(env, result.Secrets())
	}
	if err := result.Write(o.out, o.force); err != nil {
		return err
	}
	if err := printConversion(env, result, o.out); err != nil || len(result.Leftovers) == 0 {
		return err
	}
	return exitError(exitLeftOver)
}

func storeSecrets(env *Env, values map[string]string) error {
	dir, err := env.inTree("auth/secrets")
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(values[name]), 0o600); err != nil {
			return err
		}
		if env.JSON {
			fmt.Fprintf(env.Stdout, "{\"secret\":%q}\n", name)
		} else {
			fmt.Fprintf(env.Stderr, "stored the secret %s\n", name)
		}
	}
	return nil
}

func printConversion(env *Env, r *kube.Result, dir string) error {
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(map[string]any{
			"jobs": append([]kube.Job{}, r.Jobs...), "commands": r.Commands(dir),
			"leftovers": append([]kube.Remark{}, r.Leftovers...), "notes": append([]kube.Remark{}, r.Notes...),
		})
	}
	for _, job := range r.Jobs {
		if job.File != "" {
			fmt.Fprintf(env.Stderr, "wrote %s\n", filepath.Join(dir, job.File))
		}
	}
	for _, note := range r.Notes {
		fmt.Fprintf(env.Stderr, "note: %v\n", note)
	}
	for _, leftover := range r.Leftovers {
		fmt.Fprintf(env.Stderr, "left over: %v\n", leftover)
	}
	for _, line := range r.Commands(dir) {
		if _, err := fmt.Fprintln(env.Stdout, line); err != nil {
			return err
		}
	}
	return nil
}
