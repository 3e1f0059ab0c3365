package compose

import (
	"bytes"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/driver/image"
	"missingos/srv/dc"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/sshwire"
)

// secretRounds makes guessing a secret from its digest slow. The digest is in backups, which lack the secret.
const secretRounds = 100_000

// A Store is the directory of a project. Hold the lock of [Store.LockFile] from [Store.Read] to the last change.
type Store struct {
	State
	mount, dir string
	uid        int
	savedNs    int64                   // when the state was written
	images     map[string]*image.Image // results of describeImage
}

// State is what `up` has made. It is written before the things that it lists, so that `down` finds all of them.
type State struct {
	Services []string        `json:"services"`
	Volumes  []string        `json:"volumes"` // sources, without the external ones
	Secrets  []string        `json:"secrets"`
	Files    map[string]file `json:"files"`   // what was last copied, by path in the directory
	Written  []string        `json:"written"` // paths in the directory that a service has ever mounted for writing
	Salt     string          `json:"salt"`    // of the digests of secrets
	Disks    Disks           `json:"disks,omitzero"`

	// Release 0.13 has none of these, and drops them when it saves the state.
	Mounts     []mount           `json:"mounts,omitzero"`
	From       string            `json:"from,omitempty"`       // HOST:PATH of the Compose file's directory
	FromID     string            `json:"from_id,omitempty"`    // see identityOf
	Roles      map[string]Role   `json:"roles,omitempty"`      // by service
	Origins    map[string]string `json:"origins,omitempty"`    // by path in the directory, the HOST:PATH of its files
	Incomplete []string          `json:"incomplete,omitempty"` // paths whose first copy has begun and not ended
	AsInDocker bool              `json:"as_in_docker,omitempty"`

	// The same holds for these and release 0.14.
	Earlier map[string][]string  `json:"earlier,omitempty"` // by path in the directory; see noteCopied
	Images  map[string]imageFile `json:"images,omitempty"`  // by the name in the Compose file
}

// OpenStore returns the store of one of the caller's projects. It need not exist.
func OpenStore(mount string, uid int, project string) (*Store, error) {
	if !filepath.IsLocal(project) || strings.ContainsAny(project, "/.") {
		return nil, fmt.Errorf("%q is not the name of a project", project)
	}
	s := &Store{mount: mount, uid: uid, images: map[string]*image.Image{}}
	s.dir = s.Local(projectDir(uid, project))
	if err := s.checkOwner(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return s, nil
}

// Local returns the path on this machine of one in a spec.
func (s *Store) Local(path string) string {
	return filepath.Join(s.mount, strings.TrimPrefix(path, "/dc/"))
}

// checkOwner refuses a directory that somebody else has made, since any user can take a free name in /dc/data.
func (s *Store) checkOwner() error {
	dir := s.Local(userDir(s.uid))
	info, err := os.Lstat(dir)
	if err == nil && (!info.IsDir() || int(info.Sys().(*syscall.Stat_t).Uid) != s.uid) {
		return fmt.Errorf("%s is not a directory of yours; have its owner or root move it away", dir)
	}
	return err
}

// LockFile creates the store if necessary, and opens the file whose flock keeps two commands apart.
func (s *Store) LockFile() (*os.File, error) {
	if err := os.Mkdir(s.Local(userDir(s.uid)), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	if err := s.checkOwner(); err != nil {
		return nil, err
	}
	for _, dir := range []string{s.dir, s.Local(volumeDir(s.uid, ""))} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(s.lockName(), os.O_RDWR|os.O_CREATE, 0o600)
}

func (s *Store) lockName() string { return filepath.Join(s.dir, "lock") }

func (s *Store) stateFile() string { return filepath.Join(s.dir, "state.json") }

// Read loads the state, which is empty for a project that was never started.
func (s *Store) Read() error {
	s.State = State{Files: map[string]file{}, Origins: map[string]string{}, Salt: rand.Text()}
	s.Earlier, s.Images = map[string][]string{}, map[string]imageFile{}
	text, err := os.ReadFile(s.stateFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if info, err := os.Stat(s.stateFile()); err == nil {
		s.savedNs = info.ModTime().UnixNano()
	}
	if err := json.Unmarshal(text, &s.State); err != nil || s.Files == nil || s.Origins == nil {
		return fmt.Errorf("%s is damaged; restore it from a snapshot, or remove it", s.stateFile())
	}
	return nil
}

// Save replaces the stored state.
func (s *Store) Save() error {
	text, err := json.Marshal(s.State)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(s.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return replaceFile(root, filepath.Base(s.stateFile()), 0o600, bytes.NewReader(text))
}

// replaceFile writes under another name first, so that nobody sees a part of the file. The project's lock lets all
// files of a directory share that name.
func replaceFile(root *os.Root, path string, mode fs.FileMode, content io.Reader) error {
	temporary := filepath.Join(filepath.Dir(path), ".dc-compose-upload")
	_ = root.Remove(temporary) // a command that was killed may have left it
	f, err := root.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	if err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, root.Remove(temporary))
	}
	return root.Rename(temporary, path)
}

// AnonymousVolumes returns the directory with the project's anonymous volumes, as specs name it.
func (s *Store) AnonymousVolumes() string {
	return filepath.Join(projectDir(s.uid, filepath.Base(s.dir)), anonymousDir)
}

// Disown keeps `down` from removing the volumes and secrets that a project has made and now calls external.
func (s *Store) Disown(project *types.Project) {
	for _, v := range project.Volumes {
		dir := volumeDir(s.uid, v.Name)
		s.Volumes = slices.DeleteFunc(s.Volumes, func(source string) bool { return bool(v.External) && source == dir })
	}
	for _, c := range project.Secrets {
		s.Secrets = slices.DeleteFunc(s.Secrets, func(name string) bool { return bool(c.External) && name == c.Name })
	}
}

// Changes are what an app needs written before its jobs are submitted.
type Changes struct {
	Warnings []string

	app      *App
	services []*Service // those that are to start
	added    []string   // the names of those that are new to the project
	scan     *fileScan
	disks    Disks
	store    *Store
	files    []fileChange
	secrets  map[string]secretValue // by name
}

type secretValue struct {
	value  []byte
	digest string
}

// Prepare compares the services' files and secrets with the store, and puts their digest into the specs of those
// that use them. It also decides which volumes are disks. It changes nothing that a job uses. A conflict or a missing
// input gives [Refusals].
func (s *Store) Prepare(app *App, services []*Service) (*Changes, error) {
	s.Disown(app.project)
	files := newFileScan(s, app.TrustFiles)
	c := &Changes{app: app, services: services, scan: files, store: s, secrets: map[string]secretValue{}}
	c.findEarlierData()
	var refusals, warnings []string
	for _, service := range services {
		r := report{"services." + service.Name, &refusals, &warnings}
		inputs := sha256.New()
		for _, u := range service.uploads {
			if err := files.add(u, inputs); err != nil {
				r.refuse("volumes", "%v", err)
			}
		}
		for _, source := range service.inHome {
			if err := c.digestHomeFiles(source, inputs); err != nil {
				r.refuse("volumes", "%v", err)
			}
		}
		for _, secret := range service.secrets {
			if err := c.addSecret(secret); err != nil {
				r.refuse("secrets", "%s: %v", secret.name, err)
			}
			fmt.Fprintln(inputs, c.secrets[secret.name].digest)
		}
		if len(service.uploads)+len(service.inHome)+len(service.secrets) > 0 {
			service.spec.Env[inputsVariable] = fmt.Sprintf("%.8x", inputs.Sum(nil))
		}
		if !slices.Contains(s.Services, service.Name) {
			s.Services, c.added = append(s.Services, service.Name), append(c.added, service.Name)
		}
	}
	for _, v := range app.Volumes {
		if !v.External {
			s.Volumes = appendNew(s.Volumes, v.Source)
		} else if _, err := os.Stat(s.Local(v.Source)); err != nil {
			report{"volumes." + v.Name, &refusals, &warnings}.refuse("external", "make its directory first: %v", err)
		}
	}
	c.chooseDisks(app, &refusals)
	c.reviewMounts(&refusals, &c.Warnings)
	c.checkOtherProjects(&refusals)
	var conflicts []string
	if c.files, conflicts = files.changes(); len(refusals)+len(conflicts) > 0 {
		return nil, Refusals(append(refusals, conflicts...))
	}
	c.warnOfReplaced()
	c.warnOfSharing()
	c.warnOfSecondCopies()
	if app.before014 {
		c.warnOfOwners()
	}
	return c, nil
}

// findEarlierData gives the services the copies and the anonymous volumes that they have had.
func (c *Changes) findEarlierData() {
	s := c.store
	if !s.AsInDocker && !c.app.before014 && len(s.Services) > 0 {
		c.Warnings = append(c.Warnings, firstUpAsInDocker)
	}
	s.AsInDocker = !c.app.before014
	if s.Mounts == nil {
		s.Mounts = s.mountsOf013(c.app.project.WorkingDir, c.app.binds())
	}
	s.Incomplete = slices.DeleteFunc(s.Incomplete, func(dir string) bool { return !exists(filepath.Join(s.dir, dir)) })
	s.placeCopies(c.app)
	for _, service := range c.services {
		service.anonymous = map[string]string{}
		for _, m := range s.Mounts {
			if m.Service == service.Name && m.isAnonymous() && !m.Unused && s.hasData(m) {
				service.anonymous[m.Target] = s.dirOf(m.Source)
			}
		}
		if filepath.IsAbs(service.Image) {
			c.useImageFile(service)
		}
	}
}

func appendNew(list []string, item string) []string {
	if slices.Contains(list, item) {
		return list
	}
	return append(list, item)
}

func (c *Changes) addSecret(s secret) error {
	if _, known := c.secrets[s.name]; known {
		return nil
	}
	value := []byte(s.content)
	if s.file != "" {
		f, err := os.Open(s.file)
		if err != nil {
			return err
		}
		defer f.Close()
		if value, err = io.ReadAll(io.LimitReader(f, dc.MaxSecretBytes+1)); err != nil {
			return err
		}
	}
	if len(value) == 0 || len(value) > dc.MaxSecretBytes {
		return fmt.Errorf("its file or variable must have from 1 to %d bytes (MaxSecretBytes)", dc.MaxSecretBytes)
	}
	// HMAC pads a short key with zeros, so the value itself would not do as the key.
	key := sha256.Sum256(value)
	digest, err := pbkdf2.Key(sha256.New, string(key[:]), []byte(c.store.Salt+s.name), secretRounds, 16)
	c.secrets[s.name] = secretValue{value, fmt.Sprintf("%x", digest)}
	return err
}

// SecretFile returns the path of a secret on this machine.
func (s *Store) SecretFile(name string) string { return filepath.Join(s.mount, "auth/secrets", name) }

// CreateSecrets writes the secrets that the cluster lacks or that have no value, as after a restore, so that it can
// check the specs. No task has them yet.
func (c *Changes) CreateSecrets() error {
	valueless := map[string]bool{}
	if len(c.secrets) > 0 {
		valueless = c.store.valuelessSecrets()
	}
	return c.writeSecrets(func(name string) bool {
		info, err := os.Stat(c.store.SecretFile(name))
		lacks := err != nil || valueless[name] || valueless[ownname.Of(name, uint32(c.store.uid))]
		// Over SSH, writing another user's secret makes one of the caller's, unless the policy shares it.
		return lacks || os.Getenv(sshwire.SessionVariable) != "" &&
			int(info.Sys().(*syscall.Stat_t).Uid) != c.store.uid
	})
}

// valuelessSecrets finds none if it cannot read their list. The check of the specs then names them.
func (s *Store) valuelessSecrets() map[string]bool {
	text, _ := os.ReadFile(s.SecretFile(".dc/status"))
	names := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) >= 4 && (words[3] == "lost" || words[3] == "empty") {
			names[words[0]] = true
		}
	}
	return names
}

// Apply writes the secrets and copies the files. It calls progress before each file. It gives [Refusals] if a volume
// that an image declares would take the place of earlier data.
func (c *Changes) Apply(progress func(done, total int) error) error {
	if err := c.remember(); err != nil {
		return err
	}
	// All are written, since a restore of the cluster may have lost their values.
	if err := c.writeSecrets(func(string) bool { return true }); err != nil {
		return err
	}
	c.findImageUsers()
	binds := c.app.binds()
	var err error
	for i := 0; i < len(c.files) && err == nil; i++ {
		c.files[i].imageOwner, c.files[i].before014 = c.imageOwner(c.files[i], binds), c.app.before014
		if err = progress(i, len(c.files)); err == nil {
			err = c.files[i].apply(c.store)
		}
	}
	if err == nil {
		scanned := func(dir string) bool { return c.scan.local[dir].path != "" }
		c.store.Incomplete = slices.DeleteFunc(c.store.Incomplete, scanned)
	}
	return errors.Join(err, c.store.Save())
}

// remember puts into the state what must not be there before the cluster has accepted the specs.
func (c *Changes) remember() error {
	s := c.store
	var refusals, repeated []string
	mounts := c.reviewMounts(&refusals, &repeated)
	if len(refusals) > 0 {
		return Refusals(refusals)
	}
	s.Disks, s.Mounts, s.From = c.disks, mounts, onThisMachine(realPath(c.app.project.WorkingDir))
	s.FromID = identityOf(c.app.project.WorkingDir)
	c.rememberRoles()
	for _, m := range mountsOf(c.services) {
		if m.Path != "" && !m.readOnly {
			s.Written = appendNew(s.Written, m.Path)
		}
	}
	c.scan.noteOrigins(mountsOf(c.services))
	return nil
}

func (c *Changes) writeSecrets(wanted func(name string) bool) error {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(c.secrets)), func(name string) bool { return !wanted(name) })
	for _, name := range names {
		c.store.Secrets = appendNew(c.store.Secrets, name)
	}
	err := c.store.Save()
	for i := 0; i < len(names) && err == nil; i++ {
		err = writeSecret(c.store.SecretFile(names[i]), c.secrets[names[i]].value)
	}
	return err
}

// writeSecret syncs, because close does not always wait for the commit or report its error.
func writeSecret(name string, value []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(value); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
