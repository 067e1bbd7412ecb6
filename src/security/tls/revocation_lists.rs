//! Finds certificates in the revocation lists, in two cases in which rustls does not look there.

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

/// The lists in `ca.crl`. Their signatures do not matter here: the file is as trusted as `ca.crt`.
pub struct RevocationLists(Vec<CertRevocationList<'static>>);

impl RevocationLists {
    /// Skips invalid lists; rustls reports them.
    pub fn new(lists: &[CertificateRevocationListDer<'_>]) -> Self {
        let parsed = lists.iter().flat_map(|der| OwnedCertRevocationList::from_der(der));
        Self(parsed.map(Into::into).collect())
    }

    /// Whether the list of its issuer has this certificate. rustls skips a list that names another distribution point
    /// than the certificate, for example after the CA has moved its lists to another server.
    pub fn revokes(&self, der: &CertificateDer<'_>) -> bool {
        EndEntityCert::try_from(der).is_ok_and(|certificate| {
            let mut own = self.0.iter().filter(|list| list.issuer() == certificate.issuer());
            // A root may have the same serial as a certificate that it has issued.
            certificate.subject() != certificate.issuer()
                && own.any(|list| matches!(list.find_serial(certificate.serial()), Ok(Some(_))))
        })
    }

    /// Leaves out the revoked CAs, and those below them. rustls would trust each of them like a root.
    pub fn valid_cas<'a>(&self, cas: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        let (mut revoked, mut valid): (Vec<_>, Vec<_>) = cas.iter().cloned().partition(|ca| self.revokes(ca));
        // A CA stays if a valid one has the same name as its revoked issuer.
        while let Some(below) = valid
            .iter()
            .position(|ca| has_issuer_in(ca, &revoked) && !has_issuer_in(ca, &valid))
        {
            revoked.push(valid.remove(below));
        }
        valid
    }
}

/// Whether one of `cas` has the name of the issuer of this certificate.
fn has_issuer_in(der: &CertificateDer<'_>, cas: &[CertificateDer<'_>]) -> bool {
    let mut cas = cas.iter().flat_map(EndEntityCert::try_from);
    EndEntityCert::try_from(der).is_ok_and(|certificate| cas.any(|ca| ca.subject() == certificate.issuer()))
}
