package gateway

import (
	"cmp"
	"encoding/xml"
	"errors"
	"net/http"

	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

// The recipes for a public bucket begin with its public access block. Only a block that changes nothing is accepted. It
// is stored because Terraform reads it back, and waits until a deleted one is gone.

const accessBlockXattr = "user.dc.s3.access-block"

var errNoAccessBlock = apiError(http.StatusNotFound, "NoSuchPublicAccessBlockConfiguration",
	"The bucket has no public access block.")

type accessBlock struct {
	XMLName                                  xml.Name `xml:"PublicAccessBlockConfiguration" json:"-"`
	BlockPublicAcls, IgnorePublicAcls        bool     // these always hold, since there are no ACLs
	BlockPublicPolicy, RestrictPublicBuckets bool

	Unknown []struct{} `xml:",any" json:"-"`
}

// accessBlockKey has the bucket of such a request, once its signature has been checked.
type accessBlockKey struct{}

// serveAccessBlock replaces the answer of versitygw, which checks these requests but does not pass them on.
func (s *store) serveAccessBlock(c fiber.Ctx) {
	bucket, signed := c.Locals(accessBlockKey{}).(string)
	if !signed || c.Response().StatusCode() != http.StatusNotImplemented {
		return
	}
	c.Status(http.StatusOK).Response().ResetBody()
	var err error
	switch ctx := c.RequestCtx(); c.Method() {
	case http.MethodPut:
		var block accessBlock
		if block, err = parseAccessBlock(c.BodyRaw()); err == nil {
			err = s.serve(ctx, bucket, func(r *request) error {
				return cmp.Or(storeJSON(r.bucket, accessBlockXattr, block), r.syncDir(r.bucket))
			})
		}
	case http.MethodDelete:
		c.Status(http.StatusNoContent)
		err = s.setOnBucket(ctx, bucket, accessBlockXattr, nil)
	default:
		err = s.serve(ctx, bucket, func(r *request) error {
			block, err := loadJSON[*accessBlock](r.bucket, accessBlockXattr)
			if block == nil {
				return cmp.Or[error](err, errNoAccessBlock)
			}
			return xml.NewEncoder(c).Encode(block)
		})
	}
	if refusal, ok := errors.AsType[s3err.S3Error](err); ok { // serve gives no other errors
		c.Status(refusal.StatusCode()).Response().SetBody(refusal.XMLBody(utils.EnsureRequestIDs(c)))
	}
}

func parseAccessBlock(text []byte) (block accessBlock, _ error) {
	if xml.Unmarshal(text, &block) != nil || block.Unknown != nil {
		return block, s3err.GetAPIError(s3err.ErrMalformedXML)
	} else if block.BlockPublicPolicy || block.RestrictPublicBuckets {
		return block, notImplemented("BlockPublicPolicy and RestrictPublicBuckets must be false. A bucket without a " +
			"policy is private, and `dcctl s3 public --forbid` forbids public access in the cluster.")
	}
	return block, nil
}
