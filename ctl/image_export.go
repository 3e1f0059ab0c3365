package ctl

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"missingos/ctl/internal/pull"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

const fewerPlatforms = "An image that was pulled has only the architectures of the cluster. If its registry had " +
	"more, the copy has another digest."

func imageSaveCommand() *Command {
	return &Command{
		Noun: "image", Verb: "save", Args: "REF", Short: "write one of your images to an archive",
		Long: "The archive is an OCI layout, and also in the format of `docker save`. Docker and Podman load it, and " +
			"a spec can name it as its image if it is in /dc/data. Only you can read the file. " + fewerPlatforms,
		Example: "dcctl image save shop -o shop.tar\ndcctl image save shop | ssh laptop docker load",
		Flags: func(fs *flag.FlagSet) any {
			output := fs.String("o", "-", "write to this `file`, or for - to standard output")
			fs.StringVar(output, "output", "-", "the same as -o")
			return output
		},
		Run: saveImage,
	}
}

func imagePushCommand() *Command {
	return &Command{
		Noun: "image", Verb: "push", Args: "REF [TARGET]", Short: "copy one of your images to a registry",
		Long: "Pushes the image under the name TARGET, or else under its own, and prints that name with its digest. " +
			"Layers that the repository has are not sent again. " + fewerPlatforms + "\nCredentials come from " +
			"config.json in $DOCKER_CONFIG or ~/.docker, as `docker login` writes it.",
		Example: "dcctl image push shop registry.example/shop/web:2",
		Flags: func(fs *flag.FlagSet) any {
			o := &pullOptions{}
			addRegistryFlags(fs, o)
			return o
		},
		Run: pushImage,
	}
}

// exportImage warns if the copy will have another digest. The caller closes the result.
func (e *Env) exportImage(ctx context.Context, ref imagestore.Ref) (*pull.Export, error) {
	store, err := e.openImageStore()
	if err != nil {
		return nil, err
	}
	export, err := store.Export(ctx, ref)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", ref, err)
	}
	if export.Rewritten {
		fmt.Fprintf(e.Stderr, "dcctl: %sof %s, only the image for %s was pulled, so the copy has another digest\n",
			warningPrefix, ref, strings.Join(export.Platforms, " and "))
	}
	return export, nil
}

type savedImageJSON struct {
	File   string `json:"file"`
	Digest string `json:"digest"`
}

func saveImage(ctx context.Context, env *Env, opts any, args []string) error {
	output := *opts.(*string)
	if len(args) != 1 {
		return usagef("image save needs one reference")
	}
	ref, err := imagestore.Parse(args[0])
	if err != nil {
		return usagef("%v", err)
	}
	if output == "" || output == "-" && (env.JSON || writesToTerminal(env.Stdout)) {
		return usagef("image save writes an archive; name a file with -o, or use a pipe without --json")
	}
	export, err := env.exportImage(ctx, ref)
	if err != nil {
		return err
	}
	defer export.Close()
	line := newProgressLine(env)
	defer line.clear()
	save := func(w io.Writer) error {
		buffered := bufio.NewWriterSize(w, dc.MiB)
		err := export.Save(ctx, buffered, ref, func(done int64) { line.showMiB(done, export.SizeBytes, args[0]) })
		if err != nil {
			return fmt.Errorf("save %s: %w", ref, err)
		}
		return buffered.Flush()
	}
	if output == "-" {
		return save(env.Stdout)
	}
	if err := replaceFile(output, save); err != nil || !env.JSON {
		return err
	}
	return printLine(env, "", savedImageJSON{output, export.Digest.String()})
}

// replaceFile gives a regular file its new content completely or not at all. Anything else, such as a FIFO or a
// symbolic link, is written in place.
func replaceFile(name string, write func(io.Writer) error) error {
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		return cmp.Or(write(f), f.Close())
	}
	f, err := os.CreateTemp(filepath.Dir(name), ".dcctl-save-*")
	if err != nil {
		return fmt.Errorf("create %s: %w", name, errors.Unwrap(err))
	}
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		_ = os.Remove(f.Name()) // the first error is the cause
	}
	return err
}

type pushedImageJSON struct {
	Image         string `json:"image"`
	UploadedBytes int64  `json:"uploaded_bytes"`
}

func pushImage(ctx context.Context, env *Env, opts any, args []string) error {
	if len(args) != 1 && len(args) != 2 {
		return usagef("image push needs a reference, and optionally a target")
	}
	ref, refErr := imagestore.Parse(args[0])
	target, targetErr := imagestore.Parse(args[len(args)-1])
	if err := cmp.Or(refErr, targetErr); err != nil {
		return usagef("%v", err)
	}
	export, err := env.exportImage(ctx, ref)
	if err != nil {
		return err
	}
	defer export.Close()
	o := *opts.(*pullOptions)
	if o.Mirror, err = env.imageMirror(); err != nil {
		return err
	}
	o.Credentials = cmp.Or(o.Credentials, dockerConfig(env))
	line := env.showTransfer(&o, args[len(args)-1])
	sentBytes, err := export.Push(ctx, target, o)
	line.clear()
	if err != nil {
		return transferError("push", target, err)
	}
	if !env.JSON {
		fmt.Fprintln(env.Stderr, "uploaded", roundBytes(sentBytes))
	}
	target.Digest = export.Digest
	return printLine(env, target.String(), pushedImageJSON{target.String(), sentBytes})
}
