package slurm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/lazyregexp"
)

// This file gives the references of --container-image their digests (docs/design/images.md#jobs-of-slurms-commands).

// A pinList has the images of a job. Of several with one tag, the first with a digest counts. One without a tag is only
// kept in the store, and one without a digest was missing at the submission.
type pinList []imagestore.Ref

// find returns the image to which a tag is pinned.
func (l pinList) find(tagged imagestore.Ref) (imagestore.Ref, bool) {
	for _, pin := range l {
		if pin.Name == tagged.Name && pin.Tag == tagged.Tag && pin.Digest != "" {
			return pin, true
		}
	}
	return tagged, false
}

// covers tells whether adding an image would change nothing.
func (l pinList) covers(image imagestore.Ref) bool {
	return slices.ContainsFunc(l, func(pin imagestore.Ref) bool {
		return pin.Name == image.Name && pin.Digest == image.Digest && (image.Tag == "" || pin.Tag == image.Tag)
	})
}

// ref returns the image, unless it is a path or there is none.
func (c *container) ref() (imagestore.Ref, bool) {
	ref, err := imagestore.Parse(c.Image)
	return ref, err == nil
}

// pinSubmission pins the image of a new job, and those that its script names for its steps. It pulls nothing.
func (e *Env) pinSubmission(r *request) {
	own, hasOwn := r.container.ref()
	named := imagesNamedBy(r.script, slices.Concat(r.args, slices.Sorted(maps.Values(e.exported(r.export)))))
	if !hasOwn && len(named) == 0 {
		return
	}
	index := e.imageIndex()
	if hasOwn {
		pinned, _ := own.Pin(index)
		if r.container.Image = pinned.String(); own.Digest != "" {
			pinned.Tag = "" // the tag may belong to another image
		}
		r.images = append(r.images, pinned)
	}
	for _, ref := range named {
		pinned, found := ref.Pin(index)
		if ref.Digest != "" {
			pinned.Tag = ""
		}
		if found && !r.images.covers(pinned) && len(r.images) < dc.MaxJobImages {
			r.images = append(r.images, pinned)
		}
	}
}

var assignedWord = lazyregexp.New(`(?:=|--container-image[\s\\]+)["']?([^\s"'=;&|(){}<>]+)`)

// imagesNamedBy returns what a script may give to --container-image: the option's values, the words that the script
// assigns, and its inputs. A wrong guess only keeps an image in the store for the time of the job.
func imagesNamedBy(script string, inputs []string) (refs []imagestore.Ref) {
	text := strings.Join(append(inputs, script), "\n")
	if !strings.Contains(text, "--container-image") && !strings.Contains(text, "PYXIS_CONTAINER_IMAGE") {
		return nil
	}
	var words []string
	for _, match := range assignedWord.FindAllStringSubmatch(text, -1) {
		words = append(words, match[1])
	}
	for _, word := range append(words, inputs...) {
		c := &container{}
		if c.setImage(word) != nil {
			continue
		}
		if ref, ok := c.ref(); ok {
			refs = append(refs, ref)
		}
	}
	return refs
}

// pinStep gives the image of a step the digest that its job has for it, or else the one in the store. The job then
// keeps that image. In an array, and if the image was missing at the submission, the first step decides for all.
func (e *Env) pinStep(ctx context.Context, c *container, quiet bool) error {
	named, isRef := c.ref()
	if !isRef {
		return nil
	}
	pins := pinList(jobspec.StepImages(e.getenv(jobspec.ImagesVariable)))
	followsJob := named.Digest == "" && !e.hasMade(named)
	// choose takes the job's digest, and tells whether the job keeps the step's image.
	choose := func() bool {
		if pin, found := pins.find(named); found && followsJob {
			c.Image = pin.String()
			return true
		}
		return named.Digest != "" && pins.covers(imagestore.Ref{Name: named.Name, Digest: named.Digest})
	}
	job := cmp.Or(e.getenv(allocationVariable), e.getenv("DC_JOB"))
	if choose() || job == "" {
		return e.provideImage(ctx, c, quiet)
	}
	if pins = append(pins, e.recordedPins(ctx, job)...); choose() {
		return e.provideImage(ctx, c, quiet)
	}
	if err := e.provideImage(ctx, c, quiet); err != nil {
		return err
	}
	image, _ := c.ref()
	decides := followsJob && (e.getenv("SLURM_ARRAY_JOB_ID") != "" || slices.Contains(pins, named))
	if !decides {
		image.Tag = ""
	}
	if pins.covers(image) {
		return nil
	}
	e.recordPin(job, image)
	if decides { // another step may have been faster
		pins = append(pins, e.recordedPins(ctx, job)...)
		choose()
	}
	return e.provideImage(ctx, c, quiet) // it may have been removed before the job kept it
}

// hasMade tells whether this task has itself pulled or built the image that has a tag now.
func (e *Env) hasMade(tagged imagestore.Ref) bool {
	dir := jobspec.MadeImagesDir(e.getenv(jobspec.TaskDirVariable))
	if _, err := os.Stat(dir); err != nil {
		return false
	}
	image, found := tagged.Pin(e.imageIndex())
	_, err := os.Stat(filepath.Join(dir, image.Digest.String()))
	return found && err == nil
}

// recordedPins returns the images that the steps of a job have pinned. It has none if the job may not read its status.
func (e *Env) recordedPins(ctx context.Context, job string) pinList {
	var status []byte
	err := e.persist(ctx, job+"/status", func(f *os.File) (err error) {
		status, err = io.ReadAll(f)
		return err
	})
	if err != nil {
		return nil
	}
	for line := range strings.Lines(string(status)) {
		if list, ok := strings.CutPrefix(line, "images "); ok {
			return jobspec.StepImages(list)
		}
	}
	return nil
}

// recordPin only warns, since the step can run without the pin. A daemon of 0.15 does not know the line.
func (e *Env) recordPin(job string, image imagestore.Ref) {
	err := e.control(job, "pin "+image.String())
	if err != nil && !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, unix.EINVAL) {
		e.warnf("the job does not keep the image %s: %v", image.Name, err)
	}
}

// provideImage gives a reference the digest that it has in the user's store, so that all nodes run the same image. It
// pulls one that is missing.
func (e *Env) provideImage(ctx context.Context, c *container, quiet bool) error {
	ref, isRef := c.ref()
	if !isRef {
		return nil
	}
	mount, err := e.Mount()
	if err != nil {
		return err
	}
	if pinned, found := ref.Pin(e.imageIndex()); found {
		c.Image = pinned.String()
		return nil
	}
	if !quiet {
		fmt.Fprintf(e.Stderr, "%s: pulling the image %s\n", e.command, ref)
	}
	self, _ := os.Executable()
	dcctl, _ := exec.LookPath(filepath.Join(filepath.Dir(self), "dcctl"))
	cmd := exec.CommandContext(ctx, cmp.Or(dcctl, "dcctl"), "--mount", mount, "image", "pull", "--json", ref.String())
	cmd.Env, cmd.Stderr = append(slices.Clone(e.Environ), jobspec.TaskDirVariable+"="), e.Stderr // not for hasMade
	var pulled struct{ Image string }
	out, err := cmd.Output()
	if err = cmp.Or(err, json.Unmarshal(out, &pulled)); err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("dcctl image pull %s has failed: %v", ref, err))
	}
	c.Image = pulled.Image
	return nil
}

// imageIndex returns the index of the caller's store. It is empty after an error, which a pull then tells. The mount
// says which store that is, since a login can give the caller another uid.
func (e *Env) imageIndex() *oci.Index {
	mount, _ := e.Mount()
	store := imagestore.Dir(uint32(os.Getuid()))
	settings, _ := os.ReadFile(filepath.Join(mount, "jobs/.dc/images.ctl"))
	for line := range strings.Lines(string(settings)) {
		if dir, ok := strings.CutPrefix(line, "# store "+jobspec.DataPath); ok {
			store = strings.TrimSpace(dir)
		}
	}
	index := &oci.Index{}
	text, _ := os.ReadFile(filepath.Join(mount, "data", store, oci.ImageIndexFile))
	_ = json.Unmarshal(text, index)
	return index
}
