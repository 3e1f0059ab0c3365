package pull

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc"
)

const (
	maxManifestBytes = 4 * dc.MiB // also of a config
	maxManifests     = 256        // of one image, for the platforms that are pulled
)

var configTypes = []string{oci.MediaTypeImageConfig, "application/vnd.docker.container.image.v1+json"}

// A manifest is an image's manifest or an index, in OCI's or in Docker's format.
type manifest struct {
	SchemaVersion int              `json:"schemaVersion"`
	Config        oci.Descriptor   `json:"config"`
	Layers        []oci.Descriptor `json:"layers"`
	Manifests     []oci.Descriptor `json:"manifests"`
}

// parseManifest returns only descriptors whose digests can be used as names of files.
func parseManifest(text []byte) (*manifest, error) {
	m := &manifest{}
	if err := json.Unmarshal(text, m); err != nil {
		return nil, fmt.Errorf("its manifest cannot be read: %w", err)
	}
	if m.SchemaVersion != 2 {
		return nil, fmt.Errorf("its manifest has the obsolete format %d; push the image again", m.SchemaVersion)
	}
	for _, d := range slices.Concat(m.blobs(), m.Manifests) {
		if d.Digest.Validate() != nil || d.Size < 0 || d.Size > dc.MaxImageBytes {
			return nil, fmt.Errorf("its manifest names %.80q of %d bytes, which is no digest or too large",
				d.Digest, d.Size)
		}
	}
	return m, nil
}

func (m *manifest) blobs() []oci.Descriptor {
	if m.Config.Digest == "" {
		return nil
	}
	return append([]oci.Descriptor{m.Config}, m.Layers...)
}

// readVerified reads a manifest or a config.
func readVerified(r io.Reader, d oci.Descriptor) ([]byte, error) {
	if d.Size > maxManifestBytes {
		return nil, permanent{fmt.Errorf("%s has more than %d MiB", d.Digest, maxManifestBytes/dc.MiB)}
	}
	text, err := io.ReadAll(io.LimitReader(r, d.Size+1))
	if err == nil && (d.Digest.Validate() != nil || d.Digest.Algorithm().FromBytes(text) != d.Digest) {
		err = wrongDigest(d)
	}
	return text, err
}

func wrongDigest(d oci.Descriptor) error {
	return permanent{fmt.Errorf("the content of %s does not have that digest", d.Digest)}
}

func (s Store) read(d oci.Descriptor) ([]byte, error) {
	if err := d.Digest.Validate(); err != nil {
		return nil, err
	}
	f, err := os.Open(s.blob(d.Digest))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readVerified(f, d)
}

// A selection is the part of an image that some architectures need.
type selection struct {
	wanted []string                             // architectures, as Go names them
	read   func(oci.Descriptor) ([]byte, error) // a manifest or a config

	visited int
	layers  []oci.Descriptor
	configs map[string]oci.ImageConfig // by architecture
	texts   map[string][]byte          // of those configs
	others  []string                   // what was left out
}

func selectImage(root oci.Descriptor, wanted []string, read func(oci.Descriptor) ([]byte, error)) (*selection, error) {
	s := &selection{wanted: wanted, read: read, configs: map[string]oci.ImageConfig{}, texts: map[string][]byte{}}
	if err := s.visit(root); err != nil {
		return nil, err
	}
	if len(s.configs) == 0 {
		return nil, fmt.Errorf("it is no image for linux/%s; it has %.200s", strings.Join(wanted, " or "),
			cmp.Or(strings.Join(s.others, ", "), "nothing"))
	}
	return s, nil
}

// visit takes all variants of an architecture, since each node chooses the first that its processor can run.
func (s *selection) visit(d oci.Descriptor) error {
	if d.Platform != nil && s.architecture(*d.Platform) == "" {
		return nil
	}
	if s.visited++; s.visited > maxManifests {
		return errors.New("its indexes have too many entries")
	}
	text, err := s.read(d)
	if err != nil {
		return err
	}
	m, err := parseManifest(text)
	if err != nil {
		return err
	}
	if m.Config.Digest != "" {
		return s.add(m)
	}
	for _, child := range m.Manifests {
		if err := s.visit(child); err != nil {
			return err
		}
	}
	return nil
}

func (s *selection) add(m *manifest) error {
	if !slices.Contains(configTypes, m.Config.MediaType) {
		s.others = append(s.others, fmt.Sprintf("%.80q", m.Config.MediaType))
		return nil
	}
	text, err := s.read(m.Config)
	if err != nil {
		return err
	}
	var config oci.Image
	if err := json.Unmarshal(text, &config); err != nil {
		return fmt.Errorf("its config cannot be read: %w", err)
	}
	arch := s.architecture(config.Platform)
	if arch == "" {
		return nil
	}
	if _, seen := s.configs[arch]; !seen {
		s.configs[arch], s.texts[arch] = config.Config, text
	}
	for _, layer := range m.Layers {
		if !slices.ContainsFunc(s.layers, func(d oci.Descriptor) bool { return d.Digest == layer.Digest }) {
			s.layers = append(s.layers, layer)
		}
	}
	return nil
}

// architecture returns the wanted architecture that a platform is for, or "".
func (s *selection) architecture(p oci.Platform) string {
	kernelNames := map[string]string{"x86_64": "amd64", "aarch64": "arm64"}
	arch := cmp.Or(kernelNames[p.Architecture], p.Architecture, s.wanted[0])
	if cmp.Or(p.OS, "linux") == "linux" && slices.Contains(s.wanted, arch) {
		return arch
	}
	if name := fmt.Sprintf("%.40q", p.OS+"/"+p.Architecture); p.OS != "unknown" && !slices.Contains(s.others, name) {
		s.others = append(s.others, name)
	}
	return ""
}
