//! Finds a method override in a form, before anything decides by the method.
//!
//! The beginning of a form is read ahead, and the request is routed again if it names a method. The rest is
//! scanned on its way to the upstream. It is too late to check a further method there, so the request is
//! aborted before the upstream has its whole body.

use http::Method;
use message::body_buffer::BufferBudget;
use message::readings::FormScanner;
use message::rejection::Rejection;
use router::Cohort;
use router::policy::ip_restriction;

use super::buffering::next_data;
use super::{Routed, StepServices, owner_of};

/// Templates put the field first. Scripts often append it to a form, after a file.
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;

impl Routed {
    /// Whether the request is a POST with a body, the only kind whose form can override its method.
    #[inline]
    pub fn may_have_form(&self) -> bool {
        *self.received.method() == Method::POST && self.received.has_body()
    }

    /// `None` if the body is no form, or if another method would change nothing on this route.
    pub fn form_scanner(&self, services: &StepServices, cohort: Option<&Cohort>) -> Option<Box<FormScanner>> {
        let rule = &self.rule;
        let depends_on_method = !rule.upstreams.is_empty()
            && (rule.decides_by_method() || services.routes.routes_by_method(cohort, &rule.route.name));
        if depends_on_method { FormScanner::of(self.received.headers()).map(Box::new) } else { None }
    }

    /// `body_bytes_max` is the node's body limit.
    ///
    /// # Errors
    /// The client's address is denied, the body cannot be read, or routing rejects its override.
    pub async fn with_form_override(
        mut self,
        mut scanner: Box<FormScanner>,
        services: &StepServices,
        buffers: &BufferBudget,
        body_bytes_max: u64,
    ) -> Result<Self, Rejection> {
        if scanner.is_read_ahead() {
            ip_restriction::check_route(&self.rule, &self.received)?;
            self.received.limit_body(self.rule.route.body_limit().unwrap_or(body_bytes_max))?;
            self.read_ahead(&mut scanner, buffers).await?;
        }

        let in_form = scanner.found();
        self.received.set_form_methods(in_form);
        scanner.allow(Method::POST.as_str());
        for method in self.received.method_overrides() {
            scanner.allow(&method);
        }
        self.received.body_mut().set_form_scanner(scanner);

        if in_form.is_empty() { Ok(self) } else { Self::find(services, self.received).await }
    }

    /// Stops early if the caller's share of `buffers` is full. The request keeps its whole body.
    async fn read_ahead(
        &mut self,
        scanner: &mut FormScanner,
        buffers: &BufferBudget,
    ) -> Result<(), Rejection> {
        let expected_bytes = match self.received.declared_bytes() {
            0 => READ_AHEAD_BYTES_MAX,
            declared => declared.min(READ_AHEAD_BYTES_MAX as u64) as usize,
        };
        let mut buffer = buffers.buffer(owner_of(None, self), expected_bytes);
        let mut body = self.received.take_body();

        while let Some(data) = next_data(&mut body).await? {
            scanner.scan(&data);
            if buffer.as_ref().len() + data.len() > READ_AHEAD_BYTES_MAX || buffer.push(&data).is_err() {
                *self.received.body_mut() = body.preceded_by(vec![buffer.finish(Vec::new()), data]);
                return Ok(());
            }
        }

        self.received.replace_body(buffer.finish(Vec::new()));
        Ok(())
    }
}
