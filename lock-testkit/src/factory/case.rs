//! A named case of the factory suite.

use std::fmt;
use std::future::Future;
use std::pin::Pin;

use super::subject::FactorySubject;

type Body = for<'a> fn(&'a FactorySubject) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A named case of the factory suite.
#[derive(Clone, Copy)]
pub struct Case {
    /// The codes of the guarantees or bug patterns that the case covers, followed by the behaviour
    /// it checks.
    pub name: &'static str,
    body: Body,
}

impl Case {
    #[doc(hidden)]
    pub fn new(name: &'static str, body: Body) -> Self {
        Self { name, body }
    }

    pub(super) fn play<'a>(
        &self,
        subject: &'a FactorySubject,
    ) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        (self.body)(subject)
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Case").field(&self.name).finish()
    }
}
