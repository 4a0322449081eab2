package client

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
)

// apiName is only in the certificates of the nodes' APIs. The cluster's CA also signs the domains of apps, which
// tenants choose, so a certificate of that CA alone does not prove a node.
const apiName = "api._hivemind"

var fingerprintForm = regexp.MustCompile(`^[a-z2-7]{52}$`)

// NewPinnedClient is like NewClient, but uses TLS with all servers, also those with http://, and accepts only the nodes
// of the cluster whose CA has this fingerprint, under any name. "hivemind admin ca --fingerprint" on a node prints it.
// When the cluster rotates its CA, the client follows, and accepts the earlier one no more.
func NewPinnedClient(servers, fingerprint string) (*Client, error) {
	if !fingerprintForm.MatchString(fingerprint) {
		return nil, fmt.Errorf("expected a fingerprint of 52 characters of a-z and 2-7, got %q", fingerprint)
	}
	c, err := NewClient(servers)
	if err != nil {
		return nil, err
	}
	for i, server := range c.servers {
		parsed, err := url.Parse(server)
		if err != nil {
			return nil, err
		}
		if parsed.Scheme == "http" && parsed.Port() == "" {
			parsed.Host = net.JoinHostPort(parsed.Hostname(), "80")
		}
		parsed.Scheme = "https"
		c.servers[i] = parsed.String()
	}
	var pinned atomic.Value
	pinned.Store(fingerprint)
	c.http.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
		ServerName: apiName,
		// VerifyConnection replaces the check against the system's authorities.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			before := pinned.Load().(string)
			newest, err := verifyNode(state.PeerCertificates, before)
			if err == nil {
				pinned.CompareAndSwap(before, newest)
			}
			return err
		},
	}
	return c, nil
}

// verifyNode checks that the chain has the pinned CA, and begins with a certificate for a node's API of that CA, or of
// a successor that it has certified. It returns the fingerprint of the CA to pin from now on, with which the chain ends.
func verifyNode(chain []*x509.Certificate, fingerprint string) (string, error) {
	for _, ca := range chain {
		if fingerprintOf(ca) == fingerprint {
			roots := x509.NewCertPool()
			roots.AddCert(ca)
			// Verify would count a successor as an intermediate, which the path length of the CA does not allow. The
			// oldest come last.
			for i := len(chain) - 1; i > 0; i-- {
				next := chain[i]
				if next.IsCA && !bytes.Equal(next.SubjectKeyId, ca.SubjectKeyId) && next.CheckSignatureFrom(ca) == nil {
					ca = next
					roots.AddCert(ca)
				}
			}
			_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: apiName})
			return fingerprintOf(chain[len(chain)-1]), err
		}
	}
	return "", fmt.Errorf("the server has no certificate of the pinned CA %s", fingerprint)
}

func fingerprintOf(certificate *x509.Certificate) string {
	digest := sha256.Sum256(certificate.Raw)
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(digest[:]))
}
