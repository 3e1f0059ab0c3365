package store

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strings"

	"gopkg.in/ini.v1"

	"missingos/srv/dc/strict"
)

const amazonEndpoint = "https://s3.amazonaws.com"

// settings say which server to use, and as whom.
type settings struct {
	endpoint, region, caBundle string
	keyID, secret, token       string
}

// readSettings reads the variables and files of Amazon's own tools. The variables take precedence, and if they have the
// keys, no file is read.
func readSettings(getenv func(string) string) (s settings, err error) {
	env := func(name string) string { return strings.TrimSpace(getenv(name)) } // a file of variables may have CRLF
	id, secret := env("AWS_ACCESS_KEY_ID"), env("AWS_SECRET_ACCESS_KEY")
	switch {
	case id != "" && secret != "":
		s = settings{keyID: id, secret: secret, token: env("AWS_SESSION_TOKEN")}
	case id != "" || secret != "":
		return s, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	default:
		if s, err = readProfile(env); err != nil {
			return s, err
		}
	}
	s.endpoint = cmp.Or(env("AWS_ENDPOINT_URL_S3"), env("AWS_ENDPOINT_URL"), s.endpoint, amazonEndpoint)
	s.region = cmp.Or(env("AWS_REGION"), env("AWS_DEFAULT_REGION"), s.region)
	s.caBundle = cmp.Or(env("AWS_CA_BUNDLE"), s.caBundle)
	return s, nil
}

// readProfile takes each setting from the credentials file, or else from the config file.
func readProfile(env func(string) string) (settings, error) {
	home, profile := env("HOME"), cmp.Or(env("AWS_PROFILE"), "default")
	if u, err := user.Current(); home == "" && err == nil {
		home = u.HomeDir
	}
	path := cmp.Or(env("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join("/", home, ".aws", "credentials"))
	credentials, err := readINI(path)
	if err != nil {
		return settings{}, err
	}
	config, err := readINI(cmp.Or(env("AWS_CONFIG_FILE"), filepath.Join("/", home, ".aws", "config")))
	if err != nil {
		return settings{}, err
	}
	value := func(key string) string {
		return cmp.Or(credentials[profile][key], config["profile "+profile][key], config[profile][key])
	}
	s := settings{
		endpoint: value("endpoint_url"), region: value("region"), caBundle: value("ca_bundle"),
		keyID: value("aws_access_key_id"), secret: value("aws_secret_access_key"), token: value("aws_session_token"),
	}
	if s.keyID == "" || s.secret == "" {
		return settings{}, fmt.Errorf("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put "+
			"aws_access_key_id and aws_secret_access_key under [%s] in %s", profile, path)
	}
	return s, nil
}

// readINI returns the values of a file by section and key. A file that does not exist has none.
func readINI(path string) (map[string]map[string]string, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if text, err = strict.Text(text); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	options := ini.LoadOptions{SpaceBeforeInlineComment: true, InsensitiveKeys: true, AllowNestedValues: true}
	f, err := ini.LoadSources(options, text)
	if err != nil { // its text may quote a secret
		return nil, fmt.Errorf("%s is malformed: it needs lines of [PROFILE] and NAME = VALUE", path)
	}
	values := map[string]map[string]string{}
	for _, section := range f.Sections() {
		values[strings.TrimSpace(section.Name())] = section.KeysHash()
	}
	return values, nil
}
