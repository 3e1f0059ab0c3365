package build

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/go-digest"

	"missingos/srv/dc"
)

// Limits of a build (docs/limits.md).
const (
	MaxDockerfileBytes = dc.MiB
	MaxSecretBytes     = 500 * dc.KiB // as in Docker
	MaxContextBytes    = 16 << 30
)

// A Source is what a user asks to have built. Its paths are those of the caller's machine.
type Source struct {
	Options
	Context    string
	Dockerfile string // by default that of the context
	Inline     string // the text of the Dockerfile, if it is no file
	Secrets    []Secret
	Tags       []string // there is at least one
	Arch       string   // as Go names it; empty for any
	Pull       bool     // ask the registries for newer base images
}

// Options go to BuildKit as they are.
type Options struct {
	Args, Labels []string // NAME=VALUE
	Hosts        []string // NAME:ADDRESS
	Target       string
	NoCache      bool
}

// A Secret has a file or a value.
type Secret struct{ ID, File, Value string }

// A Request is the caller's first message.
type Request struct {
	Options
	Dockerfile []byte
	Secrets    map[string][]byte
	Store      string // as the task has it
	CacheBytes int64
	Serial     bool `json:",omitempty"` // run one step at a time

	context *buildContext
	arch    string
}

// A report is a message of the task. It has one of the first three fields.
type report struct {
	Need  string        `json:",omitempty"` // the reference of a base image
	Built digest.Digest `json:",omitempty"`
	Error string        `json:",omitempty"`

	BaseAdds bool   `json:",omitempty"` // with Built: an ADD has a URL, perhaps in the ONBUILD of a base image
	Builder  string `json:",omitempty"` // with Built; release 0.15 has none
}

// builder names what makes the images of this release. The results of any other are not reused.
const builder = "buildkit"

// An answer follows a report with Need. It has no digest if the pull has failed.
type answer struct{ Digest digest.Digest }

// Read reads all but the files of the context, so that most mistakes are found before a task starts.
func (s *Source) Read() (r *Request, err error) {
	r = &Request{Options: s.Options, Dockerfile: []byte(s.Inline), Secrets: map[string][]byte{}, arch: s.Arch}
	if info, err := os.Stat(s.Context); err != nil || !info.IsDir() {
		return nil, fmt.Errorf("the context %s is not a directory; URLs and archives are not supported", s.Context)
	}
	if len(s.Inline) > MaxDockerfileBytes {
		return nil, fmt.Errorf("the Dockerfile has more than %d KiB (MaxDockerfileBytes)", MaxDockerfileBytes/dc.KiB)
	}
	file := s.Dockerfile
	if s.Inline == "" {
		if file == "" {
			file = firstFile(filepath.Join(s.Context, "Dockerfile"), filepath.Join(s.Context, "Containerfile"))
		}
		if r.Dockerfile, err = readFile(file, MaxDockerfileBytes, "MaxDockerfileBytes"); err != nil {
			return nil, err
		}
	}
	for _, secret := range s.Secrets {
		if secret.ID == "" || strings.ContainsAny(secret.ID, "/,=\"") || strings.Trim(secret.ID, ".") == "" {
			return nil, fmt.Errorf("%q cannot be the id of a secret", secret.ID)
		}
		if r.Secrets[secret.ID] = []byte(secret.Value); secret.File == "" {
			continue
		}
		if r.Secrets[secret.ID], err = readFile(secret.File, MaxSecretBytes, "MaxSecretBytes"); err != nil {
			return nil, fmt.Errorf("the secret %s: %w", secret.ID, err)
		}
	}
	r.context, err = openContext(s.Context, file)
	return r, err
}

// firstFile returns the first name that exists, or else the first.
func firstFile(names ...string) string {
	for _, name := range names {
		if _, err := os.Stat(name); !errors.Is(err, os.ErrNotExist) {
			return name
		}
	}
	return names[0]
}

func readFile(name string, limitBytes int64, limit string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, limitBytes+1))
	if int64(len(text)) > limitBytes {
		return nil, fmt.Errorf("%s has more than %d KiB (%s)", name, limitBytes/dc.KiB, limit)
	}
	return text, err
}

// ErrCutOff means that the task's output has ended before the build.
var ErrCutOff = errors.New("the build was cut off")

// Run is the caller's end of a build. The blobs of its image are then in the store.
func (r *Request) Run(
	ctx context.Context, to io.Writer, from io.Reader, pull func(reference string) (digest.Digest, error),
) (*Result, error) {
	w, inputs := bufio.NewWriterSize(to, 32*dc.KiB), r.newInputs()
	err := json.NewEncoder(w).Encode(r)
	if err == nil {
		err = r.context.pack(ctx, io.MultiWriter(w, inputs))
	}
	if err == nil {
		err = w.Flush()
	}
	if err != nil && !errors.Is(err, io.ErrClosedPipe) { // a task that stops reading has said why
		return nil, err
	}
	result := &Result{Inputs: fmt.Sprintf("%x", inputs.Sum(nil)), Bases: map[string]digest.Digest{}}
	var pullErr error
	for reports := json.NewDecoder(from); ; {
		var got report
		switch err := reports.Decode(&got); {
		case err != nil:
			return nil, ErrCutOff
		case got.Built != "":
			result.Built, result.reusable = got.Built, !got.BaseAdds && got.Builder == builder
			result.ByBuildah = got.Builder == ""
			return result, got.Built.Validate()
		case got.Need == "":
			return nil, cmp.Or(pullErr, errors.New(got.Error))
		}
		var err error
		result.Bases[got.Need], err = pull(got.Need)
		pullErr = cmp.Or(pullErr, err)
		if json.NewEncoder(to).Encode(answer{result.Bases[got.Need]}) != nil {
			return nil, ErrCutOff
		}
	}
}

// receive reads one line, and nothing of what follows it.
func receive[T Request | answer](from *bufio.Reader, message *T) error {
	line, err := from.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, message)
}

// Architecture returns Go's name for the architecture of a platform such as linux/arm64/v8.
func Architecture(platform string) (string, error) {
	system, rest, _ := strings.Cut(platform, "/")
	if system != "linux" || strings.Contains(rest, ",") {
		return "", errors.New("want one platform of Linux, such as linux/amd64")
	}
	name, _, _ := strings.Cut(rest, "/")
	return cmp.Or(map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[name], name), nil
}
