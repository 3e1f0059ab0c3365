package ctl

import (
	"cmp"
	"context"
	"encoding/csv"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"missingos/ctl/internal/build"
)

// buildFlags are those that `image build` and `compose build` share.
type buildFlags struct {
	args          []string
	noCache, pull bool
	quiet         bool
	memory        string
	plainHTTP     bool

	running sync.Mutex // no flag: it is held while a build has a job
}

func (o *buildFlags) add(fs *flag.FlagSet) {
	fs.Func("build-arg", "set an ARG, as `NAME=VALUE`, or as NAME from the environment; may be repeated",
		appendTo(&o.args))
	fs.BoolVar(&o.noCache, "no-cache", false, "run all steps again")
	fs.BoolVar(&o.pull, "pull", false, "ask the registries for newer base images")
	fs.BoolVar(&o.quiet, "quiet", false, "show the output only if the build fails")
	fs.BoolVar(&o.quiet, "q", false, "the same as --quiet")
	fs.StringVar(&o.memory, "memory", "", "reserve memory of this `size`, and limit the build to it")
	fs.BoolVar(&o.plainHTTP, "plain-http", false, "speak to registries without TLS")
}

func appendTo(list *[]string) func(string) error {
	return func(v string) error { *list = append(*list, v); return nil }
}

// applyTo lets the flags override a Compose file.
func (o *buildFlags) applyTo(src *build.Source) {
	src.NoCache, src.Pull = src.NoCache || o.noCache, src.Pull || o.pull
	for _, arg := range o.args {
		if strings.Contains(arg, "=") {
			src.Args = append(src.Args, arg)
		} else if value, set := os.LookupEnv(arg); set {
			src.Args = append(src.Args, arg+"="+value)
		}
	}
}

type imageBuildFlags struct {
	buildFlags
	source build.Source
	task   string
}

func imageBuildCommand() *Command {
	return endingWithin(cleanupGrace, &Command{
		Noun: "image", Verb: "build", Args: "DIR", Short: "build an image from a Dockerfile",
		Long: "Runs BuildKit in a task of yours, stores the image as `dcctl image pull` does, and prints its name " +
			"with its digest. A node needs runc and `dcd run --nested-containers`. Base images come from your " +
			"images, and are pulled with your credentials if they are missing. Layers are cached up to " +
			"$DC_BUILD_CACHE, by default 16G. See dc-images(7).",
		Example: "dcctl image build -t shop .\n" +
			"dcctl image build -t shop:v2 --target web --secret id=npmrc,src=.npmrc .",
		Flags: func(fs *flag.FlagSet) any {
			o := &imageBuildFlags{}
			o.add(fs)
			src := &o.source
			fs.Func("tag", "give the image this `name`; may be repeated", appendTo(&src.Tags))
			fs.Func("t", "the same as --tag `name`", appendTo(&src.Tags))
			fs.StringVar(&src.Dockerfile, "file", "", "read this `file`, or - for standard input, not DIR/Dockerfile")
			fs.StringVar(&src.Dockerfile, "f", "", "the same as --`file`")
			fs.StringVar(&src.Target, "target", "", "build this `stage`, not the last")
			fs.Func("label", "add a label, as `NAME=VALUE`; may be repeated", appendTo(&src.Labels))
			fs.Func("add-host", "resolve a name in RUN, as `NAME:ADDRESS`; may be repeated", appendTo(&src.Hosts))
			fs.Func("secret", "offer RUN a secret, as `id=ID,src=FILE` or id=ID,env=VARIABLE; may be repeated",
				func(text string) error {
					secret, err := parseBuildSecret(text, os.LookupEnv)
					src.Secrets = append(src.Secrets, secret)
					return err
				})
			fs.Func("platform", "build on a node of this `platform`, such as linux/arm64", func(v string) (err error) {
				src.Arch, err = build.Architecture(v)
				return err
			})
			fs.StringVar(&o.task, "task", "", "run as this `process` of the task that builds")
			return o
		},
		Run: runImageBuild,
	})[0]
}

// parseBuildSecret follows Docker: an id alone names a variable if that is set, and else a file.
func parseBuildSecret(text string, lookUp func(string) (string, bool)) (s build.Secret, _ error) {
	fields, err := csv.NewReader(strings.NewReader(text)).Read()
	var kind, variable string
	for _, field := range fields {
		key, value, _ := strings.Cut(field, "=")
		into := map[string]*string{"id": &s.ID, "src": &s.File, "source": &s.File, "env": &variable, "type": &kind}[key]
		if into == nil {
			return s, fmt.Errorf("%q is not supported", key)
		}
		*into = value
	}
	if err != nil || s.ID == "" || kind != "" && kind != "file" && kind != "env" {
		return s, errors.New("want id=ID,src=FILE or id=ID,env=VARIABLE")
	}
	if _, set := lookUp(s.ID); kind == "env" || kind == "" && s.File == "" && set {
		variable = cmp.Or(variable, s.File, s.ID)
	}
	if variable == "" {
		s.File = cmp.Or(s.File, s.ID)
		return s, nil
	}
	value, set := lookUp(variable)
	if !set {
		return s, fmt.Errorf("the variable %s is not set", variable)
	}
	return build.Secret{ID: s.ID, Value: value}, nil
}

func runImageBuild(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*imageBuildFlags)
	if o.task != "" {
		return build.RunInTask(ctx, o.task, args)
	}
	src := &o.source
	if len(args) != 1 || len(src.Tags) == 0 {
		return usagef("image build needs one directory, and a name with -t")
	}
	if src.Context = args[0]; src.Dockerfile == "-" {
		text, err := io.ReadAll(io.LimitReader(interruptible(ctx, env.Stdin), build.MaxDockerfileBytes+1))
		if src.Dockerfile, src.Inline = "", string(text); err != nil || len(text) == 0 {
			return cmp.Or(err, errors.New("standard input has no Dockerfile"))
		}
	}
	img, err := env.buildImage(ctx, *src, &o.buildFlags)
	if err != nil {
		return err
	}
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(struct {
			Image string `json:"image"`
		}{img.Ref})
	}
	_, err = fmt.Fprintln(env.Stdout, img.Ref)
	return err
}
