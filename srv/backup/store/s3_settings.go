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

// readSettings reads the variables and files of Amazon's own tools. As there, each setting is taken from the variables
// or else from the profile.
func readSettings(getenv func(string) string) (settings, error) {
	env := func(name string) string { return strings.TrimSpace(getenv(name)) } // a file of variables may have CRLF
	s := settings{
		endpoint: cmp.Or(env("AWS_ENDPOINT_URL_S3"), env("AWS_ENDPOINT_URL")),
		keyID:    env("AWS_ACCESS_KEY_ID"), secret: env("AWS_SECRET_ACCESS_KEY"), token: env("AWS_SESSION_TOKEN"),
	}
	if (s.keyID == "") != (s.secret == "") {
		return settings{}, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	}
	p, err := readProfile(env)
	if s.keyID == "" && err == nil {
		err = p.takeKeys(&s)
	}
	if err != nil && (s.keyID == "" || s.endpoint == "") { // otherwise the variables are enough
		return settings{}, err
	}
	if s.endpoint == "" {
		if s.endpoint, err = p.endpoint(); err != nil {
			return settings{}, err
		}
	}
	s.region = cmp.Or(env("AWS_REGION"), env("AWS_DEFAULT_REGION"), p.value("region"))
	s.caBundle = cmp.Or(env("AWS_CA_BUNDLE"), p.value("ca_bundle"))
	return s, nil
}

// Variables returns variables with which [Open] reaches the same S3 server as with getenv, as the same user, and
// without reading a profile. They include the secret key.
func Variables(getenv func(string) string) (map[string]string, error) {
	s, err := readSettings(getenv)
	if err == nil && s.caBundle != "" {
		s.caBundle, err = filepath.Abs(s.caBundle)
	}
	if err != nil {
		return nil, err
	}
	return map[string]string{
		"AWS_ENDPOINT_URL": s.endpoint, "AWS_REGION": s.region, "AWS_CA_BUNDLE": s.caBundle,
		"AWS_ACCESS_KEY_ID": s.keyID, "AWS_SECRET_ACCESS_KEY": s.secret, "AWS_SESSION_TOKEN": s.token,
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	}, nil
}

// sections are the values of a file by section and key. A nested value has a key of the form OUTER.INNER.
type sections map[string]map[string]string

// A profile is one name in the credentials file and the config file.
type profile struct {
	name                        string
	chosen                      bool // by a variable
	credentials, config         sections
	credentialsPath, configPath string
}

func readProfile(env func(string) string) (p profile, err error) {
	home, chosen := env("HOME"), cmp.Or(env("AWS_PROFILE"), env("AWS_DEFAULT_PROFILE"))
	if u, err := user.Current(); home == "" && err == nil {
		home = u.HomeDir
	}
	p = profile{
		name: cmp.Or(chosen, "default"), chosen: chosen != "",
		credentialsPath: cmp.Or(env("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join("/", home, ".aws", "credentials")),
		configPath:      cmp.Or(env("AWS_CONFIG_FILE"), filepath.Join("/", home, ".aws", "config")),
	}
	if p.credentials, err = readINI(p.credentialsPath); err == nil {
		p.config, err = readINI(p.configPath)
	}
	return p, err
}

func (p profile) value(key string) string {
	return cmp.Or(p.credentials[p.name][key], p.config["profile "+p.name][key], p.config[p.name][key])
}

func (p profile) takeKeys(s *settings) error {
	if p.value("role_arn") != "" { // its own keys, if any, are those of another identity
		return fmt.Errorf("profile %s has a role_arn, and roles are not supported; set AWS_ACCESS_KEY_ID, "+
			"AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN to keys of the role", p.name)
	}
	id, secret := p.value("aws_access_key_id"), p.value("aws_secret_access_key")
	if id == "" || secret == "" {
		return fmt.Errorf("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put "+
			"aws_access_key_id and aws_secret_access_key under [%s] in %s", p.name, p.credentialsPath)
	}
	s.keyID, s.secret, s.token = id, secret, p.value("aws_session_token")
	return nil
}

// endpoint gives Amazon's only if nothing suggests that another was meant.
func (p profile) endpoint() (string, error) {
	if p.chosen && p.credentials[p.name] == nil && p.config["profile "+p.name] == nil && p.config[p.name] == nil {
		return "", fmt.Errorf("there is no profile %s in %s or %s", p.name, p.credentialsPath, p.configPath)
	}
	name := p.value("services")
	services := p.config["services "+name]
	if name != "" && services == nil {
		return "", fmt.Errorf("profile %s needs a section [services %s] in %s", p.name, name, p.configPath)
	}
	return cmp.Or(services["s3.endpoint_url"], p.value("endpoint_url"), p.value("s3.endpoint_url"), amazonEndpoint), nil
}

// readINI returns the values of a file by section and key. A file that does not exist has none.
func readINI(path string) (sections, error) {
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
	values := sections{}
	for _, section := range f.Sections() {
		keys := section.KeysHash()
		for _, outer := range section.Keys() {
			for _, line := range outer.NestedValues() {
				inner, value, _ := strings.Cut(line, "=")
				keys[outer.Name()+"."+strings.ToLower(strings.TrimSpace(inner))] = strings.TrimSpace(value)
			}
		}
		values[strings.Join(strings.Fields(section.Name()), " ")] = keys
	}
	return values, nil
}
