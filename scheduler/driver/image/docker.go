package image

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"

	"github.com/opencontainers/go-digest"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// This file reads what `docker save` wrote before Docker 25. Later archives are also OCI layouts.

// A savedImage is an entry of manifest.json.
type savedImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// savedImages returns nil if dir is no such archive, as for a root directory that happens to have a manifest.json.
func savedImages(from fs.FS, dir string) (images []savedImage) {
	if readJSON(from, path.Join(dir, "manifest.json"), &images) != nil {
		return nil
	}
	for _, saved := range images {
		outside := func(name string) bool { return !fs.ValidPath(name) }
		if saved.Config == "" || slices.ContainsFunc(saved.files(), outside) {
			return nil
		}
	}
	return images
}

func (s savedImage) files() (names []string) {
	for _, name := range append([]string{s.Config}, s.Layers...) {
		names = append(names, path.Clean(name))
	}
	return names
}

// has takes a tag, or a name with its tag.
func (s savedImage) has(reference string) bool {
	wanted, err := imagestore.Parse(reference)
	return slices.ContainsFunc(s.RepoTags, func(name string) bool {
		is, _ := imagestore.Parse(name)
		return is.Tag == reference || err == nil && is == wanted
	})
}

// chooseSaved gives img the settings of the image with a tag, and returns its layers with their digests.
func chooseSaved(from fs.FS, dir, reference string, img *Image) (layers []string, _ []digest.Digest, _ error) {
	images := savedImages(from, dir)
	at := slices.IndexFunc(images, func(s savedImage) bool { return s.has(cmp.Or(reference, defaultTag)) })
	if at < 0 && reference != "" {
		var tags []string
		for _, s := range images {
			tags = append(tags, s.RepoTags...)
		}
		return nil, nil, fmt.Errorf("the tag %q: %w; its tags are %.300s", reference, fs.ErrNotExist, fmt.Sprint(tags))
	}
	if at < 0 && len(images) > 1 {
		img.Note = fmt.Sprintf("the image has several tags and the spec names none, so it runs %.100s",
			fmt.Sprint(images[0].RepoTags))
	}
	files := images[max(at, 0)].files()
	var config config
	if err := readJSON(from, path.Join(dir, files[0]), &config); err != nil {
		return nil, nil, err
	}
	if s := (&search{}); !s.fits(config.Platform) {
		_, err := s.result(nil)
		return nil, nil, err
	}
	if len(config.RootFS.DiffIDs) != len(files)-1 {
		return nil, nil, errors.New("its manifest and its config differ in the number of layers")
	}
	img.Config, img.Health = config.Config.ImageConfig, config.health()
	return files[1:], config.RootFS.DiffIDs, nil
}

func (u *unpacker) saved(from fs.FS, dir, reference string, img *Image) error {
	layers, digests, err := chooseSaved(from, dir, reference, img)
	if err != nil {
		return err
	}
	for i, layer := range layers {
		if err := verifyPlain(from, path.Join(dir, layer), digests[i]); err != nil {
			return fmt.Errorf("layer %.100s: %w", layer, err)
		}
		if err := u.archive(from, path.Join(dir, layer), nil); err != nil {
			return err
		}
	}
	return nil
}

// verifyPlain checks the digest of a layer without its compression, which is the only one that such an archive has.
func verifyPlain(from fs.FS, name string, want digest.Digest) error {
	if err := want.Validate(); err != nil {
		return err
	}
	f, err := from.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	plain, err := decompress(bufio.NewReader(f))
	if err != nil {
		return err
	}
	defer plain.Close()
	got, err := want.Algorithm().FromReader(io.LimitReader(plain, dc.MaxImageBytes))
	if err == nil && got != want {
		err = fmt.Errorf("it does not have the digest %s", want)
	}
	return err
}
