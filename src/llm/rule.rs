//! The meter of a route, compiled.

use std::sync::Arc;

use bytes::Bytes;
use config::gateway::GatewayConfiguration;
use config::meter::Meter;
use http::{HeaderMap, StatusCode};
use quota::cost::{Measurement, Metered, ResponseMeter};

use super::LlmMeter;
use super::response::{Paths, ResponseScanner, cost_of_amount};

#[derive(Debug)]
pub enum MeterRule {
    Llm(Arc<LlmMeter>),
    Pointer(PointerMeter),
}

impl MeterRule {
    /// `None`: the meter has neither an API nor a pointer.
    pub fn compile(meter: &Meter, configuration: &Arc<GatewayConfiguration>) -> Option<Self> {
        if meter.is_llm() {
            let configuration = Arc::clone(configuration);
            return Some(Self::Llm(Arc::new(LlmMeter { settings: meter.clone(), configuration })));
        }
        let pointer = Arc::new(Paths::new([meter.pointer.as_deref()?]));
        Some(Self::Pointer(PointerMeter { pointer, reserve_billionths: meter.reserve?.to_billionths() }))
    }
}

/// Reserves a fixed amount, and takes the cost from a JSON pointer in the response.
#[derive(Debug)]
pub struct PointerMeter {
    pointer: Arc<Paths>,
    reserve_billionths: u128,
}

impl PointerMeter {
    pub fn accept(&self) -> Metered {
        let meter = Box::new(ResponseScanner::for_pointer(Arc::clone(&self.pointer)));
        Metered { reservation: cost_of_amount(self.reserve_billionths), model: None, meter }
    }
}

/// A request that uses no tokens and costs no money.
pub fn free() -> Metered {
    Metered { reservation: cost_of_amount(0), model: None, meter: Box::new(Free) }
}

struct Free;

impl ResponseMeter for Free {
    fn on_head(&mut self, _: StatusCode, _: &mut HeaderMap) {}

    fn on_data(&mut self, data: Bytes) -> Bytes {
        data
    }

    fn on_end(&mut self) -> Bytes {
        Bytes::new()
    }

    fn measurement(&self) -> Measurement {
        Measurement { cost: cost_of_amount(0), is_complete: true, ..Measurement::default() }
    }
}
