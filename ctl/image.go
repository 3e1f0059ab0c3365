package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/ctl/internal/pull"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/units"
)

func imageCommands() []*Command {
	return []*Command{
		{
			Noun: "image", Verb: "pull", Args: "REF", Short: "copy an image from a registry into the cluster",
			Long: "Stores the image in /dc/data/.images, for all architectures of the cluster and for your jobs " +
				"only, and prints its name with its digest. A spec that names REF gets this image from now on; " +
				"submit it again to update its job.\nCredentials come from config.json in $DOCKER_CONFIG or " +
				"~/.docker, as `docker login` writes it.\n" +
				"With plain tools: name REF in a spec, which pulls it if it is missing.",
			Example: "dcctl image pull postgres:17\ndcctl image pull registry.example:5000/shop/web:v2 --plain-http",
			Flags: func(fs *flag.FlagSet) any {
				o := &pullFlags{}
				addRegistryFlags(fs, &o.pullOptions)
				fs.StringVar(&o.Mirror, "mirror", "",
					"ask this `URL` before Docker Hub, or with URL#only in its place; "+
						"the default is in /dc/data/.images/mirror")
				fs.StringVar(&o.arch, "arch", "", "pull these `architectures`, with commas, in place of the cluster's")
				fs.StringVar(&o.task, "task", "", "run as the task that pulls for a job, into this `directory`")
				return o
			},
			Run: runImagePull,
		},
		imageBuildCommand(), imageSaveCommand(), imagePushCommand(),
		{
			Noun: "image", Verb: "ls", Short: "list your images and the jobs that use them",
			Long: "An image without a tag was pulled by its digest, or its tag has gone to a newer one. The size is " +
				"compressed, and includes layers that are shared.\nWith plain tools: cat /dc/jobs/.dc/images",
			Example: "dcctl image ls",
			Run:     listImages,
		},
		{
			Noun: "image", Verb: "rm", Args: "REF...", Short: "remove images that no job uses",
			Long: "A job uses the images of all its kept versions, also after it has ended. Layers that other images " +
				"have stay.",
			Example: "dcctl image rm postgres:16",
			Run:     removeImages,
		},
		{
			Noun: "image", Verb: "prune", Short: "remove all your images that no job uses",
			Long:    "Also removes what interrupted pulls and builds have left. It waits for those that are running.",
			Example: "dcctl image prune\ndcctl image prune --build-cache",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("build-cache", false, "remove the cache of your builds, and no image")
			},
			Run: pruneImages,
		},
	}
}

// An imageStore is the caller's.
type imageStore struct {
	pull.Store
	architectures []string // of the cluster
}

// openImageStore has the leader create the store, or check its owner.
func (e *Env) openImageStore() (s imageStore, _ error) {
	ctl, err := e.inTree("jobs/.dc/images.ctl")
	if err != nil {
		return s, err
	}
	if err := os.WriteFile(ctl, []byte("create\n"), 0); err != nil {
		return s, err
	}
	text, err := os.ReadFile(ctl)
	if err != nil {
		return s, err
	}
	for line := range strings.Lines(string(text)) {
		switch key, value, _ := strings.Cut(strings.TrimPrefix(strings.TrimSpace(line), "# "), " "); key {
		case "store":
			dir, err := e.inTree(strings.TrimPrefix(value, "/dc/"))
			if err != nil {
				return s, err
			}
			s.Store = pull.Store(dir)
		case "architectures":
			s.architectures = strings.Fields(value)
		}
	}
	if s.Store == "" {
		return s, fmt.Errorf("%s names no store", ctl)
	}
	return s, nil
}

func (e *Env) imageMirror() (string, error) {
	file, err := e.inTree("data/" + imagestore.MirrorFile)
	if err != nil {
		return "", err
	}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return strings.TrimSpace(string(text)), err
}

func (e *Env) imageUses() (uses []pull.Use, _ error) {
	t, err := e.readTable("jobs/.dc/images")
	if err != nil {
		return nil, err
	}
	for _, row := range t.rows {
		ref, err := imagestore.Parse(t.cell(row, "image"))
		if err != nil {
			return nil, err
		}
		uses = append(uses, pull.Use{Job: t.cell(row, "job"), Image: ref})
	}
	return uses, nil
}

type listedImage struct {
	Image  string    `json:"image"`
	Digest string    `json:"digest"`
	Bytes  int64     `json:"bytes"`
	Pulled time.Time `json:"pulled"`
	Jobs   []string  `json:"jobs"`
}

// nameOf is what `image rm` takes.
func nameOf(e pull.Entry) string {
	if e.Ref.Tag != "" {
		e.Ref.Digest = ""
	}
	return e.Ref.String()
}

func listImages(_ context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("image ls takes no arguments")
	}
	store, err := env.openImageStore()
	if err != nil {
		return err
	}
	uses, err := env.imageUses()
	if err != nil {
		return err
	}
	entries, err := store.List(uses)
	if err != nil {
		return err
	}
	t := &table{columns: []string{"image", "digest", "size", "pulled", "jobs"}}
	for _, e := range entries {
		if env.JSON {
			row := listedImage{nameOf(e), e.Ref.Digest.String(), e.Bytes, e.Pulled, append([]string{}, e.Jobs...)}
			if err := json.NewEncoder(env.Stdout).Encode(row); err != nil {
				return err
			}
			continue
		}
		t.rows = append(t.rows, []string{
			nameOf(e), fmt.Sprintf("%.19s", e.Ref.Digest), roundBytes(e.Bytes), e.Pulled.Format(time.RFC3339),
			cmp.Or(strings.Join(e.Jobs, ","), "-"),
		})
	}
	return t.print(env.Stdout, env.JSON)
}

func roundBytes(bytes int64) string {
	n, unit := units.Scale(float64(bytes))
	return strings.TrimSuffix(strconv.FormatFloat(n, 'f', 1, 64), ".0") + unit
}

func removeImages(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) == 0 {
		return usagef("name an image; see `dcctl image ls`")
	}
	var refs []imagestore.Ref
	for _, arg := range args {
		ref, err := imagestore.Parse(arg)
		if err != nil {
			return usagef("%v", err)
		}
		refs = append(refs, ref)
	}
	done, err := env.removeImages(ctx, func(e pull.Entry) bool { return slices.ContainsFunc(refs, e.Is) })
	if err != nil {
		return err
	}
	for _, e := range done.InUse {
		err = errors.Join(err, fmt.Errorf("%s is used by a kept version of %s; remove that job first", nameOf(e),
			strings.Join(e.Jobs, ", ")))
	}
	for _, ref := range refs {
		if !slices.ContainsFunc(slices.Concat(done.Removed, done.InUse), func(e pull.Entry) bool { return e.Is(ref) }) {
			err = errors.Join(err, fmt.Errorf("you have no image %s; see dcctl image ls", ref))
		}
	}
	return err
}

func pruneImages(ctx context.Context, env *Env, opts any, args []string) error {
	if len(args) > 0 {
		return usagef("image prune takes no arguments")
	}
	if onlyCache := *opts.(*bool); onlyCache {
		freedBytes, err := env.removeBuildCache(ctx)
		if err != nil {
			return err
		}
		return env.printRemoval(&pull.Removal{FreedBytes: freedBytes})
	}
	_, err := env.removeImages(ctx, func(pull.Entry) bool { return true })
	return err
}

func (e *Env) removeImages(ctx context.Context, chosen func(pull.Entry) bool) (*pull.Removal, error) {
	store, err := e.openImageStore()
	if err != nil {
		return nil, err
	}
	done, err := store.Remove(ctx, chosen, e.imageUses)
	if err != nil {
		return nil, err
	}
	return done, e.printRemoval(done)
}

func (e *Env) printRemoval(done *pull.Removal) error {
	result := struct {
		Removed    []string `json:"removed"`
		FreedBytes int64    `json:"freed_bytes"`
	}{[]string{}, done.FreedBytes}
	for _, entry := range done.Removed {
		result.Removed = append(result.Removed, nameOf(entry))
	}
	if e.JSON {
		return json.NewEncoder(e.Stdout).Encode(result)
	}
	for _, name := range result.Removed {
		fmt.Fprintln(e.Stdout, "removed", name)
	}
	_, err := fmt.Fprintln(e.Stdout, "freed", roundBytes(done.FreedBytes))
	return err
}
