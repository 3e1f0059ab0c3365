package image

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"runtime"
	"slices"
	"strings"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"golang.org/x/sys/cpu"
	"missingos/scheduler/jobspec"
)

const (
	defaultTag   = "latest"
	maxManifests = 1000 // that are read in the search for one
)

// A choice is the image of a layout that is to be unpacked.
type choice struct {
	layers []oci.Descriptor
	config oci.ImageConfig
	health *jobspec.Check
	note   string
}

// A search looks through the indexes of a layout.
type search struct {
	from   fs.FS
	dir    string
	read   int
	others []string // the platforms and media types that were passed over
	broken error    // the first blob that could not be read
}

// choose finds the first image with a tag or digest that this machine can run. Without a reference it prefers latest.
func choose(from fs.FS, dir, reference string) (*choice, error) {
	if isPinned(dir, reference) {
		return choosePinned(from, dir, reference)
	}
	var index oci.Index
	if err := readJSON(from, path.Join(dir, oci.ImageIndexFile), &index); err != nil {
		return nil, err
	}
	var tags []string
	var named []oci.Descriptor
	for _, d := range index.Manifests {
		if tag := d.Annotations[oci.AnnotationRefName]; tag != "" && !slices.Contains(tags, tag) {
			tags = append(tags, tag)
		}
		if refersTo(cmp.Or(reference, defaultTag), d) {
			named = append(named, d)
		}
	}
	s := &search{from: from, dir: dir}
	switch {
	case named != nil:
		return s.result(s.first(named, 0))
	case reference != "":
		return nil, fmt.Errorf("the tag or digest %q: %w; its tags are %.300s",
			reference, fs.ErrNotExist, fmt.Sprint(tags))
	}
	for _, d := range index.Manifests {
		if c := s.first([]oci.Descriptor{d}, 0); c != nil {
			if len(tags) > 1 {
				c.note = fmt.Sprintf("the image has several tags and the spec names none, so it runs %.100s",
					cmp.Or(d.Annotations[oci.AnnotationRefName], d.Digest.String()))
			}
			return c, nil
		}
	}
	return s.result(nil)
}

// refersTo also knows the layouts of tools that put the whole name of an image where its tag belongs.
func refersTo(reference string, d oci.Descriptor) bool {
	tag, digest, pinned := strings.Cut(reference, "@")
	if pinned && digest == d.Digest.String() || reference == d.Digest.String() {
		return true
	}
	for _, key := range []string{oci.AnnotationRefName, "io.containerd.image.name"} {
		name := d.Annotations[key]
		shortened := strings.Contains(tag, ":") && strings.HasSuffix(name, "/"+tag)
		if !pinned && (name == tag || strings.HasSuffix(name, ":"+tag) || shortened) {
			return true
		}
	}
	return false
}

func (s *search) result(c *choice) (*choice, error) {
	if c != nil {
		return c, nil
	}
	err := fmt.Errorf("it holds no image for %s/%s that this machine can run", runtime.GOOS, runtime.GOARCH)
	if s.others != nil {
		err = fmt.Errorf("%w, only for %.300s", err, strings.Join(s.others, ", "))
	}
	return nil, cmp.Or(s.broken, err)
}

// first goes through descriptors in order, and into those that are indexes. It gives nil if none fits.
func (s *search) first(list []oci.Descriptor, depth int) *choice {
	for _, d := range list {
		if !s.knows(d.MediaType, manifestTypes) || d.Platform != nil && !s.fits(*d.Platform) || depth >= maxIndexes {
			continue
		}
		var either struct {
			oci.Manifest
			Manifests []oci.Descriptor `json:"manifests"`
		}
		if !s.load(d, &either) {
			continue
		}
		if either.Config.Digest == "" {
			if c := s.first(either.Manifests, depth+1); c != nil {
				return c
			}
			continue
		}
		var config config
		if s.isImage(either.Manifest) && s.load(either.Config, &config) && s.fits(config.Platform) {
			return &choice{layers: either.Layers, config: config.Config.ImageConfig, health: config.health()}
		}
	}
	return nil
}

// load reads a blob. After a fault it reads no more: the next image is not the one that was asked for.
func (s *search) load(d oci.Descriptor, v any) bool {
	if s.read++; s.read > maxManifests {
		s.broken = cmp.Or(s.broken, errors.New("its indexes have too many entries"))
	}
	if s.broken == nil {
		s.broken = readBlob(s.from, s.dir, d, v)
	}
	return s.broken == nil
}

// fits tells whether this machine can run a platform. A field that is left out matches.
func (s *search) fits(p oci.Platform) bool {
	kernelNames := map[string]string{"x86_64": "amd64", "aarch64": "arm64"}
	arch := cmp.Or(kernelNames[p.Architecture], p.Architecture, runtime.GOARCH)
	if cmp.Or(p.OS, runtime.GOOS) == runtime.GOOS && arch == runtime.GOARCH && hasVariant(p.Variant) {
		return true
	}
	s.passOver(path.Join(p.OS, p.Architecture, p.Variant))
	return false
}

func (s *search) passOver(name string) {
	if !slices.Contains(s.others, name) {
		s.others = append(s.others, name)
	}
}

// The media types that are read. Some tools leave the type out, or give one that says nothing.
var (
	vagueTypes    = []string{"", "application/json", "application/octet-stream"}
	manifestTypes = []string{
		oci.MediaTypeImageManifest, oci.MediaTypeImageIndex,
		"application/vnd.docker.distribution.manifest.v2+json",
		"application/vnd.docker.distribution.manifest.list.v2+json",
	}
	configTypes = []string{oci.MediaTypeImageConfig, "application/vnd.docker.container.image.v1+json"}
)

func (s *search) knows(mediaType string, known []string) bool {
	if slices.Contains(known, mediaType) || slices.Contains(vagueTypes, mediaType) {
		return true
	}
	s.passOver(mediaType)
	return false
}

// isImage tells an image from a chart, a signature or the like. Some of those have an image's type of config.
func (s *search) isImage(m oci.Manifest) bool {
	if !s.knows(m.ArtifactType, configTypes) || !s.knows(m.Config.MediaType, configTypes) {
		return false
	}
	return len(m.Layers) == 0 || slices.ContainsFunc(m.Layers, func(layer oci.Descriptor) bool {
		return strings.Contains(layer.MediaType, "tar") || s.knows(layer.MediaType, nil)
	})
}

// hasVariant tells whether the processor has the instructions of a variant of this architecture.
func hasVariant(variant string) bool {
	x := &cpu.X86
	v2 := x.HasCX16 && x.HasPOPCNT && x.HasSSE3 && x.HasSSSE3 && x.HasSSE41 && x.HasSSE42
	v3 := v2 && x.HasAVX2 && x.HasBMI1 && x.HasBMI2 && x.HasFMA
	v4 := v3 && x.HasAVX512F && x.HasAVX512BW && x.HasAVX512CD && x.HasAVX512DQ && x.HasAVX512VL
	return variant == "" || map[string]bool{
		"amd64/v1": true, "amd64/v2": v2, "amd64/v3": v3, "amd64/v4": v4,
		"arm64/8": true, "arm64/v8": true, "arm64/v8.0": true, "arm64/v8.1": cpu.ARM64.HasATOMICS,
		"arm64/v8.2": cpu.ARM64.HasDCPOP, "arm64/v9": cpu.ARM64.HasSVE2, "arm64/v9.0": cpu.ARM64.HasSVE2,
		"riscv64/rva20u64": true,
	}[runtime.GOARCH+"/"+variant]
}
