package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"missingos/srv/web"
)

// tokenVariable holds the token itself. No flag does, because every user can read a command line.
const tokenVariable = "DCD_WEB_TOKEN"

// maxTokenFileBytes keeps a mistaken path, such as that of a device, from being read without end.
const maxTokenFileBytes = 4096

func webFlags(f *flags, cfg *web.Config) {
	cfg.Token = strings.TrimSpace(os.Getenv(tokenVariable))
	_ = os.Unsetenv(tokenVariable) // so that no child process inherits it
	f.StringVar(&cfg.Address, "web", "", "host:port of the web page, the health checks and the HTTP APIs")
	f.StringVar(&cfg.CertFile, "web-cert", "", "a PEM file with the certificate chain of --web, which then speaks TLS")
	f.StringVar(&cfg.KeyFile, "web-key", "", "a PEM file with the key of --web-cert")
	f.Func("web-login", "required: --web shows nothing to callers who have not signed in", func(word string) error {
		if word != "required" && word != "optional" && word != "" {
			return errors.New("expected required or optional")
		}
		cfg.LoginRequired = word == "required"
		return nil
	})
	f.Func("web-token-file", "a file with the token of --web", func(path string) (err error) {
		if path != "" {
			cfg.Token, err = readToken(path, f.Output())
		}
		return err
	})
}

func readToken(path string, warnings io.Writer) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if info, err := file.Stat(); err == nil && info.Mode().Perm()&0o004 != 0 {
		fmt.Fprintf(warnings, "dcd: warning: every user can read the token in %s; run: chmod o-r %[1]s\n", path)
	}
	text, err := io.ReadAll(io.LimitReader(file, maxTokenFileBytes+1))
	token := strings.TrimSpace(string(text))
	switch {
	case err != nil:
		return "", err
	case len(text) > maxTokenFileBytes:
		return "", fmt.Errorf("the file is larger than %d bytes", maxTokenFileBytes)
	case token == "":
		return "", errors.New("the file is empty")
	}
	return token, nil
}
