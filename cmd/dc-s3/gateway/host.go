package gateway

import (
	"bytes"
	"cmp"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"

	"missingos/srv/s3state"
)

// Nothing in a request says whether its bucket is in the host name or in the path, so the endpoint's names decide.

// signedPathKey is where versitygw looks for the path that was signed, if that is not the one that it routes.
const signedPathKey = "original-uri-path"

var errTwoBuckets = apiError(http.StatusBadRequest, "InvalidRequest", "Both the host name and the path begin with a "+
	"bucket. Give the host name of the endpoint's URL to `dcctl s3 start`, with `--name` if clients "+
	"have the bucket in the path, and otherwise with `--domain`.")

// hostNames are in the form of plainHost, the longest first.
type hostNames []string

func newHostNames(hosts []string) (names hostNames) {
	for _, host := range hosts {
		if host != "" && net.ParseIP(host) == nil {
			names = append(names, plainHost(host))
		}
	}
	slices.SortFunc(names, func(a, b string) int { return len(b) - len(a) })
	return names
}

func plainHost(host string) string {
	name, _, _ := strings.Cut(host, ":")
	return strings.ToLower(strings.TrimSuffix(name, "."))
}

// bucketIn gives what stands before one of the names, if a bucket can have that name.
func (names hostNames) bucketIn(host string) string {
	for _, name := range names {
		if bucket, ok := strings.CutSuffix(host, "."+name); ok && utils.IsValidBucketName(bucket) {
			return bucket
		}
	}
	return ""
}

func (cfg Config) certifiedNames() []string {
	all := slices.Concat(cfg.Hosts, cfg.OtherNames)
	for _, name := range newHostNames(cfg.Hosts) {
		all = append(all, "*."+name)
	}
	if cfg.Floating != nil {
		all = append(all, cfg.Floating()...)
	}
	return all
}

// hostBucket gives the bucket in the host name of a request, or "" if the path has it.
func (s *Server) hostBucket(req *fasthttp.Request) (string, s3err.S3Error) {
	host := plainHost(string(req.Header.Host()))
	if slices.Contains(s.names, host) || slices.Contains(s.otherNames, host) {
		return "", nil
	}
	if bucket := s.names.bucketIn(host); bucket != "" {
		return bucket, nil
	}
	bucket := s.otherNames.bucketIn(host)
	if bucket == "" {
		return "", nil
	}
	// A name such as minio.localhost may also be that of a proxy, whose clients have the bucket in the path.
	first, _, _ := strings.Cut(strings.TrimPrefix(string(req.URI().Path()), "/"), "/")
	inHost, err1 := s.store.hasBucket(bucket)
	inPath, err2 := s.store.hasBucket(first)
	switch _, invalid := identify(req); {
	case cmp.Or(err1, err2) != nil:
		return "", errUnavailable
	case inHost && inPath:
		return "", errTwoBuckets
	case inHost, invalid != nil && !inPath:
		return bucket, nil
	}
	return "", nil
}

func (s *store) hasBucket(name string) (bool, error) {
	if !utils.IsValidBucketName(name) {
		return false, nil
	}
	info, err := os.Lstat(filepath.Join(s.state.Mount, s3state.Buckets, name))
	if absent(err) {
		return false, nil
	}
	return err == nil && info.IsDir(), err
}

// moveToPath puts the bucket where versitygw's router expects it.
func moveToPath(c fiber.Ctx, bucket string) {
	path := string(c.Request().URI().PathOriginal())
	signed, _ := url.PathUnescape(path) // identify refuses one that is malformed
	c.Locals(signedPathKey, signed)
	if key := strings.TrimPrefix(path, "/"); key != "" {
		bucket += "/" + key
	}
	c.Path("/" + bucket)
}

// correctLocation takes the bucket out of the path of the URL with which a completion or a form is answered.
func correctLocation(c fiber.Ctx, bucket string) {
	root, reply := c.Scheme()+"://"+c.Host()+"/", c.Response()
	if key, ok := strings.CutPrefix(string(reply.Header.Peek("Location")), root+bucket+"/"); ok &&
		reply.StatusCode() != http.StatusSeeOther {
		reply.Header.Set("Location", root+key)
	}
	reply.SetBody(bytes.Replace(reply.Body(), []byte("<Location>"+root+bucket+"/"), []byte("<Location>"+root), 1))
}
